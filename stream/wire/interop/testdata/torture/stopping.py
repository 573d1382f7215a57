"""A service on librdkafka for TestTorture, which leaves its poll at SIGTERM. Its argument says what it commits then."""
import os
import signal
import sys

from confluent_kafka import Consumer, Producer

stops = []
signal.signal(signal.SIGTERM, lambda *_: stops.append(True))
broker = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]}
consumer = Consumer({**broker, "group.id": "billing", "enable.auto.commit": False})
producer = Producer(broker)
consumer.subscribe(["orders"])

while not stops:
    orders = [order for order in consumer.consume(3, 0.2) if not order.error()]
    handled = []
    for order in orders:
        if stops:
            break
        errors = []
        producer.produce("invoices", order.value().replace(b"order", b"invoice"), on_delivery=lambda err, _: errors.append(err))
        producer.flush()
        if errors[0] is not None:
            sys.exit(f"cannot produce: {errors}")
        handled.append(order)
    done = orders if sys.argv[1] == "commits-poll" else handled
    if done:
        consumer.commit(done[-1], asynchronous=False)
consumer.close()
