"""A service on librdkafka that writes each order to a dependency, for TestTorture. Its arguments say how, and where to."""
import http.client
import os
import sys
import time

from confluent_kafka import Consumer

mode, kind, address = sys.argv[1:]
name = os.path.basename(os.environ["RUNNEL_TORTURE_DIR"])  # each run has a list of its own
database = None


def post(key, order):
    connection = http.client.HTTPConnection(address)
    connection.request("POST", f"/{name}?key={key}", order)
    if connection.getresponse().status != 200:
        raise OSError("the order is refused")
    connection.close()


def insert(key, order):
    global database
    import psycopg2

    if database is None or database.closed:
        database = psycopg2.connect(f"postgres://test@{address}/postgres")
    with database, database.cursor() as cursor:
        cursor.execute(f"""insert into "{name}" values (nullif(%s, ''), %s) on conflict do nothing""", (key, order))


def write(order):
    key = "" if mode == "no-key" else f"{order.partition()}-{order.offset()}"
    while True:
        try:
            return (insert if kind == "postgres" else post)(key, order.value().decode())
        except Exception:
            if mode == "ignores-errors":
                return
            if mode != "defaults":
                raise
            time.sleep(0.1)


consumer = Consumer({
    "bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "group.id": "billing", "enable.auto.commit": mode == "defaults",
})
consumer.subscribe(["orders"])
while True:
    order = consumer.poll(0.2)
    if order is None or order.error():
        continue
    write(order)
    if mode != "defaults":
        consumer.commit(order, asynchronous=False)
