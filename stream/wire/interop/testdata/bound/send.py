"""A producer with the defaults of librdkafka or kafka-python. See sendingPrograms in bound_senders_test.go."""
import os
import sys
import threading


def report(topic, value, outcome):
    os.write(1, f"{topic} {value} {outcome}\n".encode())


if sys.argv[1] == "librdkafka":
    import confluent_kafka

    producer = confluent_kafka.Producer({"bootstrap.servers": os.environ["BROKER"]})

    def serve_callbacks():
        while True:
            producer.poll(0.01)

    def send(topic, key, value):
        producer.produce(topic, value, key, on_delivery=lambda error, _: report(topic, value, "failed" if error else "ok"))

    threading.Thread(target=serve_callbacks, daemon=True).start()
else:
    import kafka

    producer = kafka.KafkaProducer(bootstrap_servers=os.environ["BROKER"])

    def send(topic, key, value):
        future = producer.send(topic, value.encode(), key.encode())
        future.add_callback(lambda _: report(topic, value, "ok"))
        future.add_errback(lambda _: report(topic, value, "failed"))


for line in sys.stdin:
    topic, *words = line.split()
    for key, value in zip(words[::2], words[1::2]):
        send(topic, key, value)
