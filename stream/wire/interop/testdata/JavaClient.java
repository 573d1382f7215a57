import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import java.util.regex.Pattern;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;

/** The Java client. ../scenarios_test.go says what each scenario guards. */
public class JavaClient {
    static final String KIP848 = "group.protocol=consumer";
    static final Admin admin = Admin.create(config());
    final List<KafkaProducer<String, String>> producers = new ArrayList<>();
    final List<Reader> readers = new ArrayList<>();
    final String topic, newTopic;
    final TopicPartition first;

    JavaClient(String topic) {
        this.topic = topic;
        newTopic = topic + "-new";
        first = new TopicPartition(topic, 0);
    }

    public static void main(String[] args) throws Exception {
        var main = Thread.currentThread();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> System.err.println(List.of(main.getStackTrace()))));
        for (var in = new Scanner(System.in); in.hasNext(); System.out.println("ok")) {
            var scenario = in.next().replace("static", "staticMember");
            var run = new JavaClient(in.next());
            JavaClient.class.getDeclaredMethod(scenario).invoke(run);
            run.producers.forEach(p -> p.close(Duration.ZERO));
            run.readers.forEach(r -> r.client.close());
        }
    }

    /** Each argument is a list of name=value, separated by blanks. */
    static Properties config(String... settings) {
        var p = new Properties();
        p.put("bootstrap.servers", System.getenv("BROKER"));
        for (var s : String.join(" ", settings).split(" +")) {
            if (!s.isEmpty()) p.put(s.split("=")[0], s.split("=", 2)[1]);
        }
        return p;
    }

    static void eq(Object got, Object want) {
        if (!Objects.equals(got, want)) throw new AssertionError("got %.200s, want %.200s".formatted(got, want));
    }

    interface Call { void run() throws Exception; }

    /** Checks the name of the exception at the root, without its suffix, against a pattern. */
    static void refused(String names, Call call) {
        try {
            call.run();
        } catch (Throwable e) {
            while (e.getCause() != null) e = e.getCause();
            if (e.getClass().getSimpleName().matches("(" + names + ")Exception")) return;
            throw new AssertionError("want " + names, e);
        }
        throw new AssertionError("no error, want " + names);
    }

    /** Polls all consumers until the condition holds. */
    void until(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            for (var r : readers) r.client.poll(Duration.ofMillis(10)).forEach(r.records::add);
            Thread.sleep(10);
        }
    }

    class Reader implements ConsumerRebalanceListener {
        final KafkaConsumer<String, String> client;
        final List<ConsumerRecord<String, String>> records = new ArrayList<>();
        int revocations;

        Reader(String settings) {
            var classic = settings.contains(KIP848) ? "" : "session.timeout.ms=180000 heartbeat.interval.ms=100";
            client = new KafkaConsumer<>(config("auto.offset.reset=earliest isolation.level=read_committed",
                "fetch.max.wait.ms=100 max.partition.fetch.bytes=65536", classic, settings),
                new StringDeserializer(), new StringDeserializer());
            readers.add(this);
        }

        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {}
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) { revocations += partitions.size(); }

        TopicPartition owns(int n) throws Exception {
            until(() -> client.assignment().size() == n);
            return client.assignment().iterator().next();
        }

        Reader reads(String... values) throws Exception {
            until(() -> records.size() >= values.length);
            eq(records.stream().map(ConsumerRecord::value).toList(), Arrays.asList(values));
            return this;
        }

        void stop() {
            readers.remove(this);
            client.close();
        }
    }

    Reader reader(String settings) {
        var r = new Reader(settings);
        r.client.assign(List.of(first));
        return r;
    }

    Reader member(String settings) {
        var r = new Reader("group.id=" + topic + " " + settings);
        r.client.subscribe(List.of(topic), r);
        return r;
    }

    KafkaProducer<String, String> producer(String settings) {
        var strings = new StringSerializer();
        producers.add(0, new KafkaProducer<>(config("max.request.size=4000000", settings), strings, strings));
        return producers.get(0);
    }

    long send(Producer<String, String> p, String value) throws Exception {
        return p.send(new ProducerRecord<>(topic, 0, null, value)).get().offset();
    }

    void send(TopicPartition to, String value) throws Exception {
        producer("").send(new ProducerRecord<>(to.topic(), to.partition(), null, value)).get();
    }

    Producer<String, String> begin(int timeoutMs) {
        var p = producer("transactional.id=" + topic + " transaction.timeout.ms=" + timeoutMs);
        p.initTransactions();
        p.beginTransaction();
        return p;
    }

    OffsetAndMetadata committed() throws Exception {
        return admin.listConsumerGroupOffsets(topic).partitionsToOffsetAndMetadata().get().get(first);
    }

    void acks() throws Exception {
        send(producer("acks=0"), "0");
        var r = reader("").reads("0");
        eq(send(producer("acks=1"), "1"), 1L);
        eq(send(producer("acks=all"), "-1"), 2L);
        r.reads("0", "1", "-1");
    }

    /** See ../shards_test.go. */
    void keyed() throws Exception {
        var p = producer("");
        var sent = new ArrayList<Future<RecordMetadata>>();
        for (int n = 0; n < 600; n++) sent.add(p.send(new ProducerRecord<>(topic, "\u00e9" + n % 200 * 37, "" + n)));
        for (var result : sent) result.get();
    }

    void records() throws Exception {
        var sent = new ProducerRecord<String, String>(topic, 0, 1234L, "k", null);
        sent.headers().add("h", "v".getBytes());
        producer("").send(sent).get();
        var got = reader("").reads((String) null).records.get(0);
        eq(List.of(got.key(), got.headers(), got.timestamp()), List.of("k", sent.headers(), 1234L));
    }

    void codecs() throws Exception {
        String[] codecs = {"none", "gzip", "snappy", "lz4", "zstd"};
        for (var codec : codecs) send(producer("compression.type=" + codec), codec);
        reader("").reads(codecs);
    }

    void large() throws Exception {
        var p = producer("");
        var value = "x".repeat(900_000);
        refused("RecordTooLarge", () -> send(p, value + value));
        send(p, value);
        reader("").reads(value);
    }

    void autocreate() throws Exception {
        send(new TopicPartition(newTopic, 0), "a");
        var r = new Reader("");
        r.client.assign(List.of(new TopicPartition(newTopic, 0)));
        r.reads("a");
    }

    void times() throws Exception {
        var c = reader("").client;
        Map.of(500L, "0@1000", 2000L, "1@3000", 3001L, "3@5000", 5000L, "3@5000", 5001L, "").forEach((millis, want) -> {
            var found = c.offsetsForTimes(Map.of(first, millis)).get(first);
            eq(found == null ? "" : found.offset() + "@" + found.timestamp(), want);
        });
        eq(admin.listOffsets(Map.of(first, OffsetSpec.maxTimestamp())).all().get().get(first).offset(), 3L);
    }

    void offsets() throws Exception {
        var r = member("enable.auto.commit=false").reads("a", "b", "c", "d");
        var offset = new OffsetAndMetadata(2, r.records.get(1).leaderEpoch(), "note");
        r.client.commitSync(Map.of(first, offset));
        r.stop();
        eq(committed(), offset);
        member("").reads("c", "d").stop();
        eq(committed().offset(), 4L);
        var beyond = reader("auto.offset.reset=none");
        beyond.client.seek(first, 5);
        refused("OffsetOutOfRange", () -> beyond.reads("e"));
    }

    Reader rebalance(String settings) throws Exception {
        var a = member(settings);
        a.owns(2);
        var b = member(settings);
        send(b.owns(1), "b");
        send(a.owns(1), "a");
        a.reads("a");
        b.reads("b").stop();
        a.owns(2);
        return a;
    }

    void rebalance() throws Exception { rebalance(""); }

    void cooperative() throws Exception {
        eq(rebalance("partition.assignment.strategy=" + CooperativeStickyAssignor.class.getName()).revocations, 1);
    }

    /** Here the member is also static, and commits in a transaction. */
    void kip848() throws Exception {
        var a = member("");
        a.owns(2);
        var b = new Reader(KIP848 + " group.instance.id=b enable.auto.commit=false group.id=" + topic);
        b.client.subscribe(new SubscriptionPattern(topic + ".*"));
        var partition = b.owns(1);
        send(partition, "b");
        b.reads("b");
        var group = admin.describeConsumerGroups(List.of(topic)).all().get().get(topic);
        eq(group.members().stream().map(m -> m.upgraded().get()).sorted().toList(), List.of(false, true));
        a.stop();
        send(new TopicPartition(newTopic, 0), "new");
        b.reads("b", "new").owns(3);
        var p = begin(180_000);
        p.sendOffsetsToTransaction(Map.of(partition, new OffsetAndMetadata(1)), b.client.groupMetadata());
        p.commitTransaction();
        b.stop();
        send(partition, "c");
        member(KIP848 + " group.instance.id=b").reads("c").client.commitSync();
    }

    void staticMember() throws Exception {
        var leader = member("group.instance.id=a");
        leader.owns(2);
        var b = member("group.instance.id=b");
        b.owns(1);
        var partition = leader.owns(1);
        int generation = b.client.groupMetadata().generationId();
        leader.stop();
        send(partition, "a");
        var restarted = member("group.instance.id=a").reads("a");
        eq(restarted.client.groupMetadata().generationId(), generation);

        readers.remove(restarted);
        var twin = member("group.instance.id=a");
        twin.owns(1);
        refused("FencedInstanceId", () -> restarted.client.poll(Duration.ofMinutes(3)));
        restarted.stop();
        twin.stop();
        var removal = new RemoveMembersFromConsumerGroupOptions(List.of(new MemberToRemove("a")));
        admin.removeMembersFromConsumerGroup(topic, removal).all().get();
        b.owns(2);
    }

    void pattern() throws Exception {
        var r = new Reader("metadata.max.age.ms=500 group.id=" + topic);
        r.client.subscribe(Pattern.compile(topic + ".*"));
        r.reads("a", "b", "c", "d");
        send(new TopicPartition(newTopic, 0), "e");
        r.reads("a", "b", "c", "d", "e");
    }

    void transactions() throws Exception {
        var p = begin(180_000);
        send(p, "first");
        p.commitTransaction();
        var r = member("enable.auto.commit=false").reads("first");
        p.beginTransaction();
        send(p, "aborted");
        p.sendOffsetsToTransaction(Map.of(first, new OffsetAndMetadata(0)), r.client.groupMetadata());
        p.abortTransaction();
        p.beginTransaction();
        long open = send(p, "last");
        p.sendOffsetsToTransaction(Map.of(first, new OffsetAndMetadata(1)), r.client.groupMetadata());
        eq(committed(), null);
        eq(r.client.endOffsets(List.of(first)).get(first), open);
        var txn = admin.describeTransactions(List.of(topic)).description(topic).get();
        eq(List.of(txn.state(), txn.topicPartitions().contains(first)), List.of(TransactionState.ONGOING, true));
        var state = admin.describeProducers(List.of(first)).partitionResult(first).get().activeProducers().get(0);
        eq(state.producerId(), txn.producerId());
        eq(state.currentTransactionStartOffset(), OptionalLong.of(open));
        reader("isolation.level=read_uncommitted").reads("first", "aborted", "last");
        p.commitTransaction();
        r.reads("first", "last");
        eq(r.client.committed(Set.of(first)).get(first).offset(), 1L);
    }

    void fencing() throws Exception {
        var old = begin(180_000);
        send(old, "old");
        var p = begin(180_000);
        send(p, "new");
        refused("ProducerFenced", old::commitTransaction);
        p.commitTransaction();
        reader("").reads("new");
    }

    void txntimeout() throws Exception {
        var p = begin(1000);
        p.send(new ProducerRecord<>(topic, 0, null, "late"));
        p.flush(); // on a slow machine, even this is too late
        send(first, "plain");
        reader("").reads("plain");
        // Kafka answers the commit with the first code, and Runnel with the second.
        refused("InvalidTxnState|TransactionAbortable|InvalidProducerEpoch", p::commitTransaction);
    }

    void admin() throws Exception {
        eq(admin.describeCluster().controller().get().id(), 1);
        var topics = List.of(new NewTopic(newTopic, 1, (short) 1).configs(Map.of("cleanup.policy", "compact")));
        var created = admin.createTopics(topics);
        eq(created.config(newTopic).get().get("cleanup.policy").value(), "compact");
        refused("TopicExists", admin.createTopics(topics).all()::get);
        refused("InvalidRecord", () -> send(new TopicPartition(newTopic, 0), "no key"));
        admin.createPartitions(Map.of(newTopic, NewPartitions.increaseTo(3))).all().get();
        refused("InvalidPartitions", admin.createPartitions(Map.of(newTopic, NewPartitions.increaseTo(3))).all()::get);
        until(() -> admin.describeTopics(List.of(newTopic)).allTopicNames().get().get(newTopic)
            .partitions().size() == 3);
        var resource = new ConfigResource(ConfigResource.Type.TOPIC, newTopic);
        var append = new AlterConfigOp(new ConfigEntry("cleanup.policy", "delete"), AlterConfigOp.OpType.APPEND);
        admin.incrementalAlterConfigs(Map.of(resource, List.of(append))).all().get();
        until(() -> admin.describeConfigs(List.of(resource)).all().get().get(resource).get("cleanup.policy").value()
            .equals("compact,delete"));
        admin.deleteTopics(TopicCollection.ofTopicIds(List.of(created.topicId(newTopic).get()))).all().get();
        until(() -> !admin.listTopics().names().get().contains(newTopic));

        admin.deleteRecords(Map.of(first, RecordsToDelete.beforeOffset(2))).all().get();
        var r = member("client.id=me").reads("c", "d");
        var group = admin.describeConsumerGroups(List.of(topic)).all().get().get(topic);
        var m = group.members().iterator().next();
        eq(List.of(group.groupState(), m.clientId()), List.of(GroupState.STABLE, "me"));
        eq(m.assignment().topicPartitions(), r.client.assignment());
        refused("GroupNotEmpty", admin.deleteConsumerGroups(List.of(topic)).all()::get);
        var rewind = Map.of(first, new OffsetAndMetadata(3));
        refused("UnknownMemberId", admin.alterConsumerGroupOffsets(topic, rewind).all()::get);
        r.stop();
        admin.alterConsumerGroupOffsets(topic, rewind).all().get();
        eq(committed().offset(), 3L);
        admin.deleteConsumerGroups(List.of(topic)).all().get();
        eq(committed(), null);
    }

    void unknown() throws Exception {
        var names = List.of(newTopic);
        eq(reader("allow.auto.create.topics=false").client.partitionsFor(newTopic), List.of());
        refused("UnknownTopicOrPartition", admin.describeTopics(names).allTopicNames()::get);
        var ids = TopicCollection.ofTopicIds(List.of(Uuid.randomUuid()));
        refused("UnknownTopicId", admin.deleteTopics(ids).all()::get);
        eq(committed(), null);
        refused("GroupIdNotFound", admin.describeConsumerGroups(names).all()::get);
        refused("GroupIdNotFound", admin.deleteConsumerGroups(names).all()::get);
        refused("TransactionalIdNotFound", admin.describeTransactions(names).all()::get);
    }

    void sasl() throws Exception {
        var secure = "bootstrap.servers=" + System.getenv("SECURE_BROKER") + " security.protocol=SASL_SSL"
            + " ssl.truststore.type=PEM ssl.truststore.location=" + System.getenv("CA_FILE") + " sasl.mechanism=PLAIN"
            + " sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule\trequired\tusername=interop";
        reader(secure + "\tpassword=right;").reads("a", "b", "c", "d");
        refused("SaslAuthentication", () -> send(producer(secure + "\tpassword=wrong;"), "e"));
        var scram = secure.replace("=PLAIN", "=SCRAM-SHA-512").replace("plain.Plain", "scram.Scram");
        reader(scram + "\tpassword=right;").reads("a", "b", "c", "d");
        refused("SaslAuthentication", () -> send(producer(scram + "\tpassword=wrong;"), "e"));
    }

    void queue() throws Exception {
        var group = new ConfigResource(ConfigResource.Type.GROUP, topic);
        var reset = new ConfigEntry("share.auto.offset.reset", "earliest");
        admin.incrementalAlterConfigs(Map.of(group, List.of(new AlterConfigOp(reset, AlterConfigOp.OpType.SET))))
            .all().get();
        until(() -> admin.describeConfigs(List.of(group)).all().get().get(group).get(reset.name()).value()
            .equals(reset.value()));

        // The answers to each value and delivery count, in order. A renewed record is returned by the next poll.
        var answers = new HashMap<String, Deque<AcknowledgeType>>();
        Map.of("a1", "ACCEPT", "b1", "RELEASE", "b2", "ACCEPT", "c1", "REJECT", "d1", "RENEW ACCEPT")
            .forEach((job, types) -> answers.put(job,
                new ArrayDeque<>(Arrays.stream(types.split(" ")).map(AcknowledgeType::valueOf).toList())));
        var settings = config("group.id=" + topic, "fetch.max.wait.ms=100");
        settings.put("share.acknowledgement.mode", "explicit");
        try (var worker = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            worker.subscribe(List.of(topic));
            while (answers.values().stream().anyMatch(left -> !left.isEmpty())) {
                for (var job : worker.poll(Duration.ofMillis(100))) {
                    eq(job.timestamp(), List.of(1000L, 3000L, 2000L, 5000L).get((int) job.offset()));
                    worker.acknowledge(job, answers.get(job.value() + job.deliveryCount().get()).remove());
                }
                worker.commitSync().values().forEach(error -> eq(error, Optional.empty()));
            }
            eq(worker.acquisitionLockTimeoutMs(), Optional.of(30_000));
            eq(admin.describeShareGroups(List.of(topic)).all().get().get(topic).members().size(), 1);
        }

        // A poll accepts the records of the one before.
        admin.alterShareGroupOffsets(topic, Map.of(first, 2L)).all().get();
        settings.put("share.acknowledgement.mode", "implicit");
        try (var worker = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            worker.subscribe(List.of(topic));
            var values = new ArrayList<String>();
            var all = Map.of(topic, new ListShareGroupOffsetsSpec());
            until(() -> {
                worker.poll(Duration.ofMillis(100)).forEach(job -> values.add(job.value()));
                return values.size() > 1
                    && admin.listShareGroupOffsets(all).all().get().get(topic).get(first).lag().equals(Optional.of(0L));
            });
            eq(values, List.of("c", "d"));
        }
        admin.deleteShareGroups(List.of(topic)).all().get();
    }
}
