"""librdkafka, through its Python binding."""
from contextlib import closing

import confluent_kafka as ck
from confluent_kafka.admin import AdminClient, ConfigResource, NewPartitions, NewTopic

from scenarios import BROKER, CA_FILE, SECURE_BROKER, SESSION_MS, Consumer, Scenarios, eq, until


def config(**settings):
    # Without the long timeout, a slow answer makes librdkafka assume a broker of version 0.10.
    settings = dict(bootstrap_servers=BROKER, api_version_request_timeout_ms=SESSION_MS) | settings
    return {name if callable(value) else name.replace("_", "."): value for name, value in settings.items()}


def result(futures):
    (future,) = futures.values()
    return future.result()


class Poller(Consumer):
    def poll(self):
        m = self.client.poll(0.05)
        if m is None:
            return []
        eq(m.error(), None)
        return [(m.key(), m.value(), m.headers(), m.timestamp()[1])]


class Librdkafka(Scenarios):
    def error_name(self, e):
        return e.args[0].name()

    def deliver(self, producer, value, partition=0, **fields):
        reports = []
        producer.produce(self.topic, value, partition=partition, on_delivery=lambda _, m: reports.append(m), **fields)
        producer.flush()
        if reports[0].error():
            raise ck.KafkaException(reports[0].error())
        return reports[0].offset()

    def send(self, value, acks=-1, codec="none", millis=0, **fields):
        p = ck.Producer(config(acks=acks, compression_type=codec, message_max_bytes=4 << 20))
        p.list_topics(self.topic)  # saves the wait for the next metadata scan
        return self.deliver(p, value, timestamp=millis, **fields)

    def consumer(self, **settings):
        return ck.Consumer(config(
            group_id=self.topic, auto_offset_reset="earliest", auto_commit_interval_ms=100, check_crcs=True,
            session_timeout_ms=SESSION_MS, heartbeat_interval_ms=100, fetch_wait_max_ms=100,
            max_partition_fetch_bytes=65536, **settings))

    def consume(self, group=False, pattern=None, **settings):
        if pattern:
            settings.update(topic_metadata_refresh_interval_ms=500, metadata_max_age_ms=SESSION_MS)
        c = Poller(self.consumer(enable_auto_commit=group, **settings))
        if group:
            c.client.subscribe([pattern or self.topic], on_assign=lambda _, p: c.on_partitions_assigned(p),
                               on_revoke=lambda _, p: c.on_partitions_revoked(p))
        else:
            c.client.assign([ck.TopicPartition(self.topic, 0, ck.OFFSET_BEGINNING)])
        c.start()
        return c

    def offset_at(self, millis):
        with closing(self.consumer()) as c:
            return c.offsets_for_times([ck.TopicPartition(self.topic, 0, millis)], timeout=120)[0].offset

    def committed(self):
        with closing(self.consumer()) as c:
            return c.committed([ck.TopicPartition(self.topic, 0)])[0].offset

    def keyed(self):
        """See ../shards_test.go."""
        p = ck.Producer(config())
        errors = []
        for n in range(600):
            p.produce(self.topic, str(n), f"\u00e9{n % 200 * 37}", on_delivery=lambda error, _: errors.append(error))
        p.flush()
        eq(errors, [None] * 600)

    def cooperative(self):
        eq(self.rebalance(partition_assignment_strategy="cooperative-sticky").revocations, 1)

    def static(self):
        a = self.consume(group=True, group_instance_id="a")
        a.owns(2)
        b = self.consume(group=True, group_instance_id="b")
        partition, before = b.owns(1), a.revocations
        b.stop()
        self.send(b"b", partition=partition)
        self.consume(group=True, group_instance_id="b").reads(b"b")
        eq(a.revocations, before)

    def begin(self, timeout_ms=SESSION_MS):
        p = ck.Producer(config(transactional_id=self.topic, transaction_timeout_ms=timeout_ms))
        p.init_transactions(120)
        p.list_topics(self.topic)
        p.begin_transaction()
        return p

    def transactions(self):
        p = self.begin()
        for value, end in [(b"first", p.commit_transaction), (b"aborted", p.abort_transaction)]:
            self.deliver(p, value)
            end()
            p.begin_transaction()
        self.deliver(p, b"last")
        c = self.consume()
        p.send_offsets_to_transaction([ck.TopicPartition(self.topic, 0, 1)], c.client.consumer_group_metadata())
        self.consume(isolation_level="read_uncommitted").reads(b"first", b"aborted", b"last")
        c.reads(b"first")
        p.commit_transaction()
        c.reads(b"first", b"last")
        eq(self.committed(), 1)

    def fencing(self):
        old = self.begin()
        self.deliver(old, b"old")
        p = self.begin()
        self.deliver(p, b"new")
        self.refused("_FENCED", old.commit_transaction)
        p.commit_transaction()
        self.consume().reads(b"new")

    def txntimeout(self):
        p = self.begin(timeout_ms=20_000)  # also librdkafka's limit for the delivery
        self.deliver(p, b"late")
        self.send(b"plain")
        self.consume().reads(b"plain")
        self.refused("_FENCED", lambda: p.commit_transaction(120))

    def admin(self):
        adm, name = AdminClient(config()), self.new_topic
        result(adm.create_topics([NewTopic(name, 1, 1)]))
        self.refused("TOPIC_ALREADY_EXISTS", lambda: result(adm.create_topics([NewTopic(name, 1, 1)])))
        result(adm.create_partitions([NewPartitions(name, 3)]))
        until(lambda: len(adm.list_topics(name).topics[name].partitions) == 3)
        result(adm.alter_configs([ConfigResource("topic", name, {"retention.ms": "60000"})]))
        until(lambda: result(adm.describe_configs([ConfigResource("topic", name)]))["retention.ms"].value == "60000")
        result(adm.delete_topics([name]))
        until(lambda: name not in adm.list_topics().topics)
        self.consume(group=True).owns(2)
        eq([(g.state, g.protocol, len(g.members)) for g in adm.list_groups(self.topic, 120)], [("Stable", "range", 1)])

    def unknown(self):
        adm = AdminClient(config())
        self.refused("UNKNOWN_TOPIC_OR_PART", lambda: result(adm.delete_topics([self.new_topic])))
        eq(self.committed(), ck.OFFSET_INVALID)
        with closing(self.consumer()) as c:
            c.subscribe([self.new_topic])
            eq(c.poll().error().name(), "UNKNOWN_TOPIC_OR_PART")

    def sasl(self):
        secure = dict(bootstrap_servers=SECURE_BROKER, security_protocol="SASL_SSL", ssl_ca_location=CA_FILE,
                      sasl_mechanism="PLAIN", sasl_username="interop")
        self.consume(**secure, sasl_password="right").reads(b"a", b"b", b"c", b"d")
        errors = []
        self.consume(**secure, sasl_password="wrong", error_cb=lambda e: errors.append(e.name()))
        until(lambda: "_AUTHENTICATION" in errors)


Librdkafka.main()
