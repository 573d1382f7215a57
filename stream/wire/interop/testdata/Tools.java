import java.io.*;
import java.nio.file.Files;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.regex.Pattern;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Kafka's command line tools. To save JVM starts, this program calls the main methods that the kafka-*.sh scripts
 * call, each in a thread with its own output and exit. ../scenarios_test.go says what each scenario guards.
 */
public class Tools {
    static final String CONSUMER = "consumer.ConsoleConsumer --from-beginning --isolation-level read_committed"
        + " +fetch.max.wait.ms=100 +max.partition.fetch.bytes=65536 +heartbeat.interval.ms=100"
        + " +session.timeout.ms=180000 ";
    static final String GROUPS = "consumer.group.ConsumerGroupCommand --timeout 120000 ";
    static final InheritableThreadLocal<Tool> current = new InheritableThreadLocal<>();
    static String broker, topic;
    static volatile String lastOutput = "";

    public static void main(String[] args) throws Exception {
        PrintStream out = System.out, err = System.err;
        var routed = new PrintStream(new OutputStream() {
            public void write(int b) throws IOException {
                (current.get() == null ? err : current.get().output).write(b);
            }
        }) {
            public void close() {}
        };
        System.setOut(routed);
        System.setErr(routed);
        Exit.setShutdownHookAdder((name, hook) -> current.get().hooks.add(hook));
        Exit.setExitProcedure((status, message) -> {
            current.get().exit(status);
            new Semaphore(0).acquireUninterruptibly(); // an exit does not return
        });
        Runtime.getRuntime().addShutdownHook(new Thread(() -> err.printf("last output: %.1000s%n", lastOutput)));
        for (var in = new Scanner(System.in); in.hasNext(); out.println("ok")) {
            var scenario = in.next().replace("static", "staticMember");
            broker = System.getenv("BROKER");
            topic = in.next();
            Tools.class.getDeclaredMethod(scenario).invoke(null);
        }
    }

    /** A running tool. In its command line, $T is the topic and + stands for --command-property. */
    static class Tool extends Thread {
        final ByteArrayOutputStream output = new ByteArrayOutputStream();
        final CompletableFuture<Integer> status = new CompletableFuture<>();
        final List<Runnable> hooks = new ArrayList<>();
        final String line;

        Tool(String line) {
            this.line = line.replace("$T", topic).replace("+", "--command-property ");
            setDaemon(true);
            start();
        }

        public void run() {
            current.set(this);
            var args = new ArrayList<>(List.of(line.split(" +")));
            var name = args.remove(0);
            args.addAll(name.equals("ClusterTool") ? 1 : 0, List.of("--bootstrap-server", broker));
            try {
                Class.forName("org.apache.kafka.tools." + name).getMethod("main", String[].class)
                    .invoke(null, (Object) args.toArray(String[]::new));
                exit(0);
            } catch (ReflectiveOperationException e) {
                e.printStackTrace();
                exit(1);
            }
        }

        void exit(int code) {
            hooks.forEach(Runnable::run);
            status.complete(code);
        }

        boolean printed(String pattern) {
            lastOutput = output.toString();
            return Pattern.compile(pattern.replace("$T", topic), Pattern.MULTILINE).matcher(lastOutput).find();
        }

        void ends(int code, String pattern) {
            if (status.join() != code | !printed(pattern)) {
                throw new AssertionError("%s: status %d, want %d and %s".formatted(line, status.join(), code, pattern));
            }
        }

        /** Checks a console consumer's values, which are separated by blanks here. */
        void reads(String values) { ends(0, "^" + values.replace(" ", "\n(\\[.*\n)*") + "$"); }
    }

    static void run(String line, String pattern) { new Tool(line).ends(0, pattern); }

    static void until(String line, String pattern) throws Exception {
        while (true) {
            var tool = new Tool(line);
            if (tool.status.join() == 0 & tool.printed(pattern)) return;
            Thread.sleep(100);
        }
    }

    /** Sends a line of key:value. The key k belongs to partition 0, and d to partition 1. */
    static Tool producer(String input, String flags) {
        System.setIn(new ByteArrayInputStream(input.getBytes()));
        return new Tool("ConsoleProducer --topic $T --sync --timeout 0 --request-timeout-ms 60000"
            + " --message-send-max-retries 100 +max.request.size=4000000"
            + " --reader-property parse.key=true --reader-property key.separator=: " + flags);
    }

    static void send(String input, String flags) { producer(input, flags).ends(0, ""); }

    static void reads(String values, String flags) {
        new Tool(CONSUMER + "--topic $T --partition 0 --max-messages " + values.split(" ").length + " " + flags)
            .reads(values);
    }

    static Tool member(int messages, String flags) {
        return new Tool(CONSUMER + "--topic $T --group $T --max-messages " + messages + " " + flags);
    }

    /** Leaves a transaction open, which no tool does. */
    static Producer<String, String> begin(String value, int timeoutMs) {
        var p = new KafkaProducer<>(
            Map.of("bootstrap.servers", broker, "transactional.id", topic, "transaction.timeout.ms", timeoutMs),
            new StringSerializer(), new StringSerializer());
        p.initTransactions();
        p.beginTransaction();
        p.send(new ProducerRecord<>(topic, 0, null, value));
        p.flush();
        return p;
    }

    static String file(String text) throws IOException {
        var file = File.createTempFile("interop", null);
        file.deleteOnExit();
        return Files.writeString(file.toPath(), text).toString();
    }

    static void acks() {
        send("k:0", "--request-required-acks 0");
        reads("0", "");
        send("k:1", "--request-required-acks 1");
        send("k:-1", "--request-required-acks -1");
        reads("0 1 -1", "");
    }

    static void records() {
        send("h=v\tk:-", "--reader-property parse.headers=true --reader-property headers.key.separator=="
            + " --reader-property null.marker=-");
        reads("h:v\tk\tnull", "--formatter-property print.headers=true --formatter-property print.key=true");
    }

    static void codecs() {
        var codecs = "none gzip snappy lz4 zstd";
        for (var codec : codecs.split(" ")) send("k:" + codec, "--compression-codec " + codec);
        reads(codecs, "");
    }

    static void large() {
        send("k:" + "x".repeat(900_000), "");
        producer("k:" + "x".repeat(1_800_000), "").ends(1, "RecordTooLargeException");
        reads("x{900000}", "");
    }

    static void autocreate() {
        topic += "-new";
        run("ProducerPerformance --topic $T --num-records 20000 --record-size 100 --throughput -1", "^20000 records");
        run("ConsumerPerformance --topic $T --group $T --num-records 20000 --timeout 120000", ", 20000, ");
    }

    static void times() {
        Map.of("earliest", 0, "2000", 1, "3001", 3, "max-timestamp", 3, "latest", 4)
            .forEach((time, offset) -> run("GetOffsetShell --topic $T --time " + time, "^$T:0:" + offset + "$"));
    }

    static void offsets() {
        member(3, "").reads("a b c");
        run(GROUPS + "--describe --group $T", "^$T +$T +0 +3 +4 +1 ");
        run(GROUPS + "--reset-offsets --group $T --topic $T:0 --shift-by -2 --execute", "^$T +$T +0 +1");
        member(3, "").reads("b c d");
    }

    /** A second member takes over one partition, reads a record and leaves. */
    static void share(String assignor, String flags) throws Exception {
        // Two console consumers in one JVM would share their count of messages.
        var a = new Tool("ConsumerPerformance --topic $T --group $T --num-records 2 --timeout 180000 +client.id=a"
            + " +heartbeat.interval.ms=100 " + flags);
        until(GROUPS + "--describe --group $T --members", " a +2 *$");
        var b = member(1, "+client.id=b " + flags);
        until(GROUPS + "--describe --group $T --members", " b +1 *$");
        run(GROUPS + "--describe --group $T --state", " " + assignor + " +Stable +2");
        send("k:x\nd:x", "");
        b.reads("x");
        until(GROUPS + "--describe --group $T --members", " a +2 *$");
        send("k:x", "");
        a.ends(0, ", 2, ");
    }

    static void rebalance() throws Exception { share("range", ""); }

    static void cooperative() throws Exception {
        share("cooperative-sticky",
            "+partition.assignment.strategy=org.apache.kafka.clients.consumer.CooperativeStickyAssignor");
    }

    static void kip848() throws Exception {
        var c = new Tool("consumer.ConsoleConsumer --from-beginning --topic $T --group $T --max-messages 1"
            + " +group.protocol=consumer +fetch.max.wait.ms=100 +client.id=a");
        until(GROUPS + "--describe --group $T --members --verbose", " a +2 +(\\d+) +$T:0,1 +\\1 +$T:0,1");
        run(GROUPS + "--describe --group $T --state", " uniform +Stable +1");
        run(GROUPS + "--list --type consumer --state Stable", "^$T +Consumer +Stable");
        send("k:x", "");
        c.reads("x");
        run(GROUPS + "--describe --group $T", "^$T +$T +0 +1 +1 +0 ");
        run(GROUPS + "--reset-offsets --group $T --topic $T:0 --to-earliest --execute", "^$T +$T +0 +0");
        run(GROUPS + "--delete --group $T", "was successful");
    }

    static void staticMember() {
        send("k:a\nk:b", "");
        member(1, "+group.instance.id=one").reads("a");
        run(GROUPS + "--describe --group $T --members", " one .* 2 *$");
        member(1, "+group.instance.id=one").reads("b");
        run(GROUPS + "--describe --group $T --state", " Stable +1");
    }

    static void pattern() throws Exception {
        var c = new Tool(CONSUMER + "--include $T.* --group $T --max-messages 5 +metadata.max.age.ms=500");
        while (!c.printed("^d$")) Thread.sleep(20);
        topic += "-new";
        send("k:e", "");
        c.reads("a b c d e");
    }

    static void transactions() throws Exception {
        for (var value : List.of("first", "aborted", "last")) {
            try (var p = begin(value, 180_000)) {
                run("TransactionsCommand list", "^$T\\s+1\\s+\\d+\\s+Ongoing");
                run("TransactionsCommand describe --transactional-id $T", "Ongoing\\s+180000\\s.*$T-0");
                if (value.equals("aborted")) p.abortTransaction(); else p.commitTransaction();
            }
        }
        reads("first last", "");
        until("TransactionsCommand describe --transactional-id $T", "CompleteCommit");
        run("TransactionsCommand describe-producers --topic $T --partition 0", "^\\d+\\s.*None");
        run("TransactionsCommand find-hanging --topic $T --partition 0", "Duration\\S*\\s*\\z");
    }

    static void fencing() {
        var old = begin("old", 180_000);
        run("TransactionsCommand forceTerminateTransaction --transactionalId $T", "");
        send("k:new", "");
        reads("new", "");
        old.close(Duration.ZERO);
    }

    static void txntimeout() throws Exception {
        var late = begin("late", 1000);
        until("TransactionsCommand describe --transactional-id $T", "CompleteAbort");
        send("k:plain", "");
        reads("plain", "");
        late.close(Duration.ZERO);
    }

    static void admin() throws Exception {
        run("ClusterTool cluster-id", "Cluster ID: \\S+");
        run("BrokerApiVersionsCommand", "Produce\\(0\\): 0 to \\d+ \\[usable");
        run("TopicCommand --create --topic $T-new --config cleanup.policy=compact", "Created topic");
        new Tool("TopicCommand --create --topic $T-new").ends(1, "TopicExistsException");
        until("TopicCommand --list", "^$T-new$");
        run("TopicCommand --alter --topic $T-new --partitions 3", "");
        until("TopicCommand --describe --topic $T-new", "PartitionCount: 3.*cleanup.policy=compact");
        run("ConfigCommand --alter --topic $T-new --add-config retention.ms=60000 --delete-config cleanup.policy", "");
        until("ConfigCommand --describe --topic $T-new", "are:\n +retention.ms=60000 .*\n\\z");
        run("ConfigCommand --describe --broker 1 --all", "auto.create.topics.enable=true");
        run("TopicCommand --delete --topic $T-new", "");
        until("TopicCommand --list --topic $T.*", "^$T\n\\z");
        run("LogDirsCommand --describe --topic-list $T", "\"$T-0\",\"size\":[1-9]");

        var file = file("""
            {"version": 1, "partitions": [{"topic": "%s", "partition": 0, "offset": 2}]}""".formatted(topic));
        run("DeleteRecordsCommand --offset-json-file " + file, "low_watermark: 2");
        member(2, "").reads("c d");
        run("GroupsCommand --list", "^$T +Classic +consumer");
        run(GROUPS + "--list --state Empty", "^$T +Empty");
        run(GROUPS + "--delete-offsets --group $T --topic $T:0", "^$T +0 +Successful");
        run(GROUPS + "--delete --group $T", "was successful");
    }

    static void queue() throws Exception {
        var shares = "consumer.group.ShareGroupCommand --timeout 120000 ";
        var worker = "consumer.ConsoleShareConsumer --topic $T --group $T +fetch.max.wait.ms=100 +client.id=a ";
        run("ConfigCommand --alter --group $T --add-config share.auto.offset.reset=earliest", "Completed");
        until("ConfigCommand --describe --group $T", "are:\n +share.auto.offset.reset=earliest .*\n\\z");
        run("ConfigCommand --describe --group $T --all", "share.delivery.count.limit=5");
        var c = new Tool(worker + "--max-messages 5");
        until(shares + "--describe --group $T --members", " a +2 +$T:0,1");
        run(shares + "--describe --group $T --state", " Stable +1");
        run("GroupsCommand --list --share", "^$T +Share +share");
        send("k:e", "");
        c.reads("a b c d e");
        until(shares + "--describe --group $T", "^$T +$T +0 +\\d +0");
        until(shares + "--list --state Empty", "^$T +Empty");
        run(shares + "--reset-offsets --group $T --topic $T --to-earliest --execute", "^$T +$T +0 +0");
        new Tool(worker + "--max-messages 5 --reject").reads("a b c d e");
        run(shares + "--delete-offsets --group $T --topic $T", "^$T +Successful");
        run(shares + "--delete --group $T", "was successful");
    }

    static void unknown() throws Exception {
        new Tool("TopicCommand --describe --topic $T-new").ends(1, "does not exist");
        run(GROUPS + "--describe --group $T", "GroupIdNotFoundException");
        run(GROUPS + "--delete --group $T", "GroupIdNotFoundException");
        new Tool("TransactionsCommand describe --transactional-id $T").ends(1, "could not be found");
    }

    static void sasl() throws Exception {
        broker = System.getenv("SECURE_BROKER");
        var secure = """
            security.protocol=SASL_SSL
            ssl.truststore.type=PEM
            ssl.truststore.location=%s
            sasl.mechanism=PLAIN
            sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required username=interop \
            """.formatted(System.getenv("CA_FILE"));
        reads("a b c d", "--command-config " + file(secure + "password=right;"));
        new Tool("TopicCommand --list --command-config " + file(secure + "password=wrong;"))
            .ends(1, "SaslAuthenticationException");
    }
}
