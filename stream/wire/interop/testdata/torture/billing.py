"""A service on librdkafka for TestTorture. Its argument says how it commits."""
import os
import sys
import uuid

from confluent_kafka import Consumer, Producer

mode = sys.argv[1]
broker = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]}
uses_transactions = mode in ("transaction", "offsets-outside")

consumer = Consumer({**broker, "group.id": "billing", "enable.auto.commit": mode == "defaults"})
producer = Producer({**broker, "transactional.id": str(uuid.uuid4())} if uses_transactions else broker)
if uses_transactions:
    producer.init_transactions()
consumer.subscribe(["orders"])

while True:
    order = consumer.poll(0.2)
    if order is None or order.error():
        continue
    if uses_transactions:
        producer.begin_transaction()
    errors = []
    producer.produce("invoices", order.value().replace(b"order", b"invoice"), on_delivery=lambda err, _: errors.append(err))
    if mode == "defaults":
        continue
    producer.flush()
    if errors[0] is not None and mode != "ignores-errors":
        sys.exit(f"cannot produce: {errors}")
    if mode == "transaction":
        producer.send_offsets_to_transaction(consumer.position(consumer.assignment()), consumer.consumer_group_metadata())
    if uses_transactions:
        producer.commit_transaction()
    if mode != "transaction":
        consumer.commit(order, asynchronous=False)
