"""Sends the lines of its input with a client's defaults, and prints each value that the client reports as failed. See bound_test.go."""
import os
import sys
import time

client, topic = sys.argv[1:]
records = [line.split() for line in sys.stdin]

if client == "librdkafka":
    import confluent_kafka

    producer = confluent_kafka.Producer({"bootstrap.servers": os.environ["BROKER"]})
    for i, (key, value) in enumerate(records):
        producer.produce(topic, value, key, on_delivery=lambda error, m: error and print(m.value().decode()))
        if i % 10 == 9:
            time.sleep(0.1)
    producer.flush()
else:
    import kafka

    producer = kafka.KafkaProducer(bootstrap_servers=os.environ["BROKER"])
    for i, (key, value) in enumerate(records):
        producer.send(topic, value.encode(), key.encode()).add_errback(lambda value, _: print(value), value)
        if i % 10 == 9:
            time.sleep(0.01)
    producer.close()
