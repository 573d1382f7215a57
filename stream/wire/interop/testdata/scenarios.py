"""The steps that the two Python programs share. ../scenarios_test.go says what each scenario guards."""
import faulthandler
import os
import signal
import sys
import threading
import time
import traceback

BROKER, SECURE_BROKER, CA_FILE = (os.environ[name] for name in ["BROKER", "SECURE_BROKER", "CA_FILE"])
SESSION_MS = 180_000
LARGE = b"x" * 900_000


def eq(got, want):
    assert got == want, f"got {got!r:.200}, want {want!r:.200}"


def until(condition):
    while not condition():
        time.sleep(0.02)


class Consumer(threading.Thread):
    """Polls in the background. A subclass has poll, which returns (key, value, headers, timestamp) tuples."""

    def __init__(self, client):
        super().__init__()
        self.client, self.records, self.owned, self.revocations, self.running = client, [], set(), 0, True

    def run(self):
        while self.running:
            self.records += self.poll()
        self.client.close()

    def stop(self):
        self.running = False
        self.join()

    def on_partitions_assigned(self, partitions):
        self.owned = self.owned | {p.partition for p in partitions}

    def on_partitions_revoked(self, partitions):
        self.revocations += len(partitions)
        self.owned = self.owned - {p.partition for p in partitions}

    def owns(self, n):
        while len(owned := self.owned) != n:
            time.sleep(0.02)
        return min(owned)

    def reads(self, *values):
        until(lambda: len(self.records) >= len(values))
        eq([r[1] for r in self.records], list(values))
        return self


class Scenarios:
    """A subclass has send, consume, offset_at, committed and error_name, and its own scenarios."""

    def __init__(self, topic):
        self.topic, self.new_topic = topic, topic + "-new"

    def refused(self, names, call):
        try:
            call()
        except Exception as e:
            assert self.error_name(e) in names.split(), f"want {names}"
        else:
            raise AssertionError(f"no error, want {names}")

    def acks(self):
        c = self.consume()
        self.send(b"0", acks=0)
        c.reads(b"0")
        eq([self.send(b"1", acks=1), self.send(b"-1")], [1, 2])
        c.reads(b"0", b"1", b"-1")

    def records(self):
        self.send(None, key=b"k", headers=[("h", b"v")], millis=1234)
        eq(self.consume().reads(None).records, [(b"k", None, [("h", b"v")], 1234)])

    def codecs(self):
        values = {codec: codec.encode() * 500 for codec in ["none", "gzip", "snappy", "lz4", "zstd"]}
        for codec, value in values.items():
            self.send(value, codec=codec)
        self.consume().reads(*values.values())

    def large(self):
        self.send(LARGE)
        self.refused("MSG_SIZE_TOO_LARGE MessageSizeTooLargeError", lambda: self.send(2 * LARGE))
        self.consume().reads(LARGE)

    def autocreate(self):
        self.topic = self.new_topic
        self.send(b"a")
        self.consume().reads(b"a")

    def times(self):
        eq([self.offset_at(ms) for ms in [500, 2000, 3001, 5000, 5001]], [0, 1, 3, 3, -1])

    def offsets(self):
        self.consume(group=True).reads(b"a", b"b", b"c", b"d").stop()
        eq(self.committed(), 4)
        self.send(b"e")
        self.consume(group=True).reads(b"e")

    def rebalance(self, **settings):
        a = self.consume(group=True, **settings)
        a.owns(2)
        b = self.consume(group=True, **settings)
        self.send(b"b", partition=b.owns(1))
        self.send(b"a", partition=a.owns(1))
        a.reads(b"a")
        b.reads(b"b").stop()
        a.owns(2)
        return a

    def pattern(self):
        c = self.consume(group=True, pattern=f"^{self.topic}.*").reads(b"a", b"b", b"c", b"d")
        until(lambda: self.committed() == 4)
        self.topic = self.new_topic
        self.send(b"e")
        c.reads(b"a", b"b", b"c", b"d", b"e")

    @classmethod
    def main(cls):
        def fail(*exception):
            traceback.print_exception(*exception)
            os._exit(1)

        sys.excepthook, threading.excepthook = fail, lambda args: fail(*args[:3])
        faulthandler.register(signal.SIGTERM, chain=True)
        for line in sys.stdin:
            scenario, topic = line.split()
            getattr(cls(topic), scenario)()
            for thread in threading.enumerate():
                if isinstance(thread, Consumer):
                    thread.stop()
            print("ok", flush=True)
