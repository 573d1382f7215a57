package main

// produceHelp is the only description of the input formats that users have.
const produceHelp = `Append records from standard input

The topic must exist. The command stops at the first bad line, and the records before it are stored and synced.
After an error such as a full disk, other partitions may have later lines too. The error then names all that are
stored, as the --skip-lines with which the same input continues. That flag cannot skip a bad line: correct or delete it.
It prints a note if it stores input that looks like a mistake, such as JSON that spans lines.
A record must fit the topic's max.message.bytes, 1 MiB by default. A line can never exceed 64 MiB, and a record
that goes to a running program must be below 24 MiB. On a slow link, it buffers only what crosses it in about 15 s.

Lines (the default):
  Each line is a value, or with --parse-key a key, a tab and a value. Text is taken literally, with two exceptions:
  \N is null, and $'two\nlines\xff' is quoted as in a shell. A separator inside double quotes needs --format csv.
  A byte order mark, a CR before the LF and empty last lines are dropped. Other empty lines are empty values, and are
  skipped with keys or JSON. UTF-16 with a byte order mark is stored as UTF-8, with U+FFFD for half a character.
  A zero byte in the first line, as in UTF-32 and in UTF-16 without the mark, is an error. So are lines that end in
  CR only. Other bytes that are not UTF-8 are kept, unless --encoding converts them. --raw turns all this off.

JSON (--json, or --format json):
  Each line is an object, as 'runnel consume --json' and 'runnel queues jobs --json' print it:
    value, key        a string, null, or {"base64": "…"}; other JSON is stored as its own text. value is required
    headers           [{"key": "name", "value": "text"}], or {"name": "text"}
    timestamp         a time, by default now. A number is in milliseconds, between the years 1973 and 2286
    partition         by default chosen by the key. --partition -1 copies into a topic with another partition count
    job_id, job_kind  written like a key
    due               written like the timestamp
  The other fields that those commands print are ignored. Any further field is an error.
  A line with payload in place of value is read as 'kcat -J' prints it, with key, headers, ts and partition.
  Its strings keep all their bytes, also those that are not UTF-8.

CSV (--format csv):
  Each row becomes a JSON object with a string for each column, such as {"id":"7","name":"Smith, Ann"}.
  The key's column stays in the object, and an empty cell in it gives no key. Flags ignore the case of a column's name.
  The delimiter (, ; | or a tab, or a first line sep=;) and the header are guessed from the first 20 rows, so nothing
  is stored until those have arrived. If they are ambiguous, the error names the flag that decides.
  A title above the header, empty rows, empty last columns and a repeated header are left out. A total, a footer or a
  second table is stored like any other row. A column without a name is named by its position, such as column1.
  Too many or too few cells, a name twice, an open quote, and text that is neither UTF-8 nor UTF-16 with a byte order
  mark are errors; --encoding converts such text.

Fields (--key-field, --timestamp-field):
  They name a column of CSV, or else a field of each value, which must be a JSON object. user.id is a nested field.
  A file of your own JSON objects needs no --json. The value is stored unchanged, and a missing field is an error.
  A key is a string, or a number as it is written; null and "" give no key. MongoDB's {"$oid": …}, {"$date": …} and
  {"$numberLong": …} stand for their content. A time is cut to milliseconds, and is written like one of these:
    2026-03-01T03:00:00.5Z   2026-03-01 04:00:00+01   2026-03-01 03:00:00 UTC   2026/03/01   20260301T030000Z
    01/Mar/2026:04:00:00 +0100   Sun, 01 Mar 2026 03:00:00 GMT   Sun Mar 1 03:00:00 2026   March 1, 2026 3:00 AM
    1772334000.5, a Unix time in s, ms or us after 1973, or in ns after 2001
  Other numbers, and dates like 01/03/2026, need --timestamp-format; excel and julian count days. A time without a
  zone is in --timezone, which a name like CST needs too. A year of two digits is from 1969 to 2068.
  These are errors: an empty time, one before 1970, one that the zone skips, one that it repeats unless you give
  --repeated-hour, one that is older than the topic's retention, and a topic with LogAppendTime.

Jobs:
  An id of up to 255 bytes, a due time, a kind and --replace are the headers runnel.id, runnel.due, runnel.kind and
  runnel.replace, on which only queues act. The flags override the input, and an empty id in the input is none.
  A duplicate is stored like any record, and the queue drops it. With --replace each record needs an id, which is
  also its key if it has none.`
