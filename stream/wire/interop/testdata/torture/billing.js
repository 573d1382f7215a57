// A service on KafkaJS for TestTorture. Its argument says whether it waits for its invoices.
const { Kafka, logLevel } = require('kafkajs')

const mode = process.argv[2]
const kafka = new Kafka({ brokers: [process.env.KAFKA_BOOTSTRAP_SERVERS], logLevel: logLevel.ERROR })

async function main() {
  const producer = kafka.producer()
  const consumer = kafka.consumer({ groupId: 'billing' })
  consumer.on(consumer.events.CRASH, () => process.exit(1))
  await producer.connect()
  await consumer.connect()
  await consumer.subscribe({ topics: ['orders'] })
  await consumer.run({
    eachMessage: async ({ message }) => {
      const sent = producer.send({ topic: 'invoices', messages: [{ value: message.value.toString().replace('order', 'invoice') }] })
      if (mode === 'awaits') {
        await sent
      } else {
        sent.catch(console.error)
      }
    },
  })
}

main().catch((error) => {
  console.error(error)
  process.exit(1)
})
