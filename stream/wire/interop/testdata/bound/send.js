// A producer with the defaults of KafkaJS. See sendingPrograms in bound_senders_test.go.
const { createInterface } = require('node:readline')
const { Kafka, logLevel } = require('kafkajs')

async function main() {
  const producer = new Kafka({ brokers: [process.env.BROKER], logLevel: logLevel.NOTHING }).producer()
  await producer.connect()
  for await (const line of createInterface({ input: process.stdin })) {
    const [topic, ...words] = line.split(' ')
    const messages = []
    while (words.length > 0) messages.push({ key: words.shift(), value: words.shift() })
    const report = outcome => () => messages.forEach(m => console.log(topic, m.value, outcome))
    producer.send({ topic, messages }).then(report('ok'), report('failed'))
  }
}

main()
