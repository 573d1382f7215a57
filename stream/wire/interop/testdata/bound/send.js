// Sends the lines of its input with the defaults of KafkaJS, and prints each value of a call that fails. See bound_test.go.
const { readFileSync } = require('node:fs')
const { Kafka, logLevel } = require('kafkajs')

async function main() {
  const records = readFileSync(0, 'utf8').split('\n').map(line => line.split(' ')).map(([key, value]) => ({ key, value }))
  const producer = new Kafka({ brokers: [process.env.BROKER], logLevel: logLevel.NOTHING }).producer()
  await producer.connect()
  while (records.length > 0) {
    const messages = records.splice(0, 10)
    await producer.send({ topic: process.argv[2], messages }).catch(() => messages.forEach(m => console.log(m.value)))
  }
  await producer.disconnect()
}

main()
