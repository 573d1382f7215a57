package queue

import (
	"cmp"
	"context"
	"strings"
	"unicode"

	"github.com/runnelmq/runnel/internal/meta"
)

// maxCodeLength is the length up to which a word with a digit is more likely a code, such as 503, than an id.
const maxCodeLength = 3

// KindOf returns a reason without the words that differ from job to job, such as ids, addresses and durations. Each
// becomes "*". The result is never empty.
func KindOf(reason string) string {
	var kind strings.Builder
	for rest := reason; rest != ""; {
		word := rest[:len(rest)-len(strings.TrimLeftFunc(rest, isPartOfWord))]
		afterWord := rest[len(word):]
		rest = strings.TrimLeftFunc(afterWord, func(r rune) bool { return !isPartOfWord(r) })

		if len(word) > maxCodeLength && strings.ContainsAny(word, "0123456789") || strings.Contains(word, "@") {
			word = "*"
		}
		kind.WriteString(word)
		kind.WriteString(afterWord[:len(afterWord)-len(rest)])
	}
	return cmp.Or(kind.String(), "*")
}

func isPartOfWord(r rune) bool {
	return unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("-_.@", r)
}

// DeadReasons calls visit with the reason of each dead job, without reading records. If there are more than limit, it
// takes about that many: from each partition its share, and there those that died first. visit runs without locks.
func (q *Queue) DeadReasons(ctx context.Context, limit int, visit func(reason string)) error {
	partitions, err := q.beginListing()
	if err != nil {
		return err
	}
	defer q.endListing()
	if err := q.lockWithin(ctx); err != nil {
		return err
	}
	total := int64(1)
	for _, p := range partitions {
		total += p.countOf(meta.JobDying) + p.countOf(meta.JobDead)
	}
	q.unlock()

	share := float64(limit) / float64(total)
	for _, p := range partitions {
		if err := p.deadReasons(ctx, share, limit, visit); err != nil {
			return err
		}
	}
	return nil
}

// countOf returns the number of the book's jobs in a state; 0 if the book cannot be read.
func (p *partition) countOf(state meta.Index) int64 {
	if p.deleted || p.runs == nil {
		return 0
	}
	return p.book.Count(state)
}

// deadReasons is DeadReasons for a share of one partition's jobs, which is at most limit. It takes mu.
func (p *partition) deadReasons(ctx context.Context, share float64, limit int, visit func(string)) error {
	q := p.queue
	for _, index := range []meta.Index{meta.JobDying, meta.JobDead} {
		for from, seen := meta.FirstEntry, 0; ; {
			if err := q.lockWithin(ctx); err != nil {
				return err
			}
			jobs := p.countOf(index)
			wanted := int(min(jobs, int64(limit), int64(share*float64(jobs))+1))
			reasons, next, err := p.reasonsFrom(index, from, min(wanted-seen, searchChunk))
			q.unlockAndSave()
			if err != nil {
				return err
			}
			if len(reasons) == 0 {
				break
			}
			for _, reason := range reasons {
				visit(reason)
			}
			from = next
			seen += len(reasons)
		}
	}
	return nil
}

// reasonsFrom returns the reasons of up to n jobs of an index, and the entry to go on at.
func (p *partition) reasonsFrom(index meta.Index, from meta.Entry, n int) (reasons []string, next meta.Entry, _ error) {
	if n <= 0 {
		return nil, from, nil
	}
	entries, err := p.book.Entries(index, from, n)
	if err != nil {
		return nil, from, err
	}
	for _, e := range entries {
		job, err := p.book.Job(e.Offset)
		if err != nil {
			return nil, from, err
		}
		reasons = append(reasons, job.Reason)
		next = e.Next()
	}
	return reasons, next, nil
}
