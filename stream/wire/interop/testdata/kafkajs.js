// KafkaJS. ../scenarios_test.go says what each scenario guards.
const { deepEqual, ok, rejects } = require('node:assert/strict')
const { readFileSync } = require('node:fs')
const { createInterface } = require('node:readline')
const { setTimeout: sleep } = require('node:timers/promises')
const { CompressionTypes, ConfigResourceTypes, Kafka, Partitioners, logLevel } = require('kafkajs')

const sessionTimeout = 180000
const retry = { initialRetryTime: 50, maxRetryTime: 500, retries: 200 }
const config = {
  brokers: [process.env.BROKER], connectionTimeout: sessionTimeout, requestTimeout: sessionTimeout, retry,
  logLevel: logLevel.ERROR, logCreator: () => ({ log }) => console.error(log.message, log.error),
}
let kafka, topic, admin
const connected = []

async function connect(client) {
  connected.push(client)
  await client.connect()
  return client
}

async function until(condition) {
  while (!(await condition())) await sleep(20)
}

const producer = settings =>
  connect(kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner, ...settings }))

async function send(value, fields, settings) {
  const [result] = await (await producer()).send({ topic, messages: [{ value, partition: 0, ...fields }], ...settings })
  return result?.baseOffset
}

async function consume(settings, subscription = topic, client = kafka) {
  const c = await connect(client.consumer({
    groupId: topic, sessionTimeout, heartbeatInterval: 100, maxWaitTimeInMs: 100, maxBytesPerPartition: 65536,
    ...settings,
  }))
  const messages = []
  let owned = []
  c.on(c.events.GROUP_JOIN, e => (owned = e.payload.memberAssignment[topic] ?? []))
  await c.subscribe({ topics: [subscription], fromBeginning: true })
  await c.run({ eachMessage: async ({ message }) => messages.push(message) })
  return {
    messages,
    stop: c.disconnect,
    owns: n => until(() => owned.length === n).then(() => owned[0]),
    async reads(...values) {
      await until(() => messages.length >= values.length)
      deepEqual(messages.map(m => m.value && String(m.value)), values)
      return this
    },
  }
}

const reads = async (...values) => (await consume()).reads(...values)
const first = partitions => partitions.find(p => p.partition === 0)
const committed = async (groupId = topic) =>
  first((await admin.fetchOffsets({ groupId, topics: [topic] }))[0].partitions).offset
const groupError = type => e => e.groups[0].error.type === type
const txnProducer = (transactionTimeout = sessionTimeout) => producer({ transactionalId: topic, transactionTimeout })

async function begin(p, value) {
  const txn = await p.transaction()
  await txn.send({ topic, messages: [{ value, partition: 0 }] })
  return txn
}

const scenarios = {
  async acks() {
    await send('0', {}, { acks: 0 })
    const c = await reads('0')
    deepEqual([await send('1', {}, { acks: 1 }), await send('-1')], ['1', '2'])
    await c.reads('0', '1', '-1')
  },
  async records() {
    await send(null, { key: 'k', headers: { h: 'v' }, timestamp: '1234' })
    const [m] = (await reads(null)).messages
    deepEqual([m.key, m.headers.h, m.timestamp].map(String), ['k', 'v', '1234'])
  },
  async codecs() { // KafkaJS comes with gzip only
    await send('none')
    await send('gzip', {}, { compression: CompressionTypes.GZIP })
    await reads('none', 'gzip')
  },
  async large() {
    const value = 'x'.repeat(900000)
    await send(value)
    await rejects(send(value + value), { type: 'MESSAGE_TOO_LARGE' })
    await reads(value)
  },
  async autocreate() {
    topic += '-new'
    // Kafka first answers that the topic is unknown, which KafkaJS does not retry.
    await until(() => send('a').catch(e => deepEqual(e.type, 'UNKNOWN_TOPIC_OR_PARTITION')))
    await reads('a')
  },
  async times() { // KafkaJS puts the log end in place of -1
    for (const [millis, offset] of [[500, '0'], [2000, '1'], [3001, '3'], [5000, '3'], [5001, '4']]) {
      deepEqual(first(await admin.fetchTopicOffsetsByTimestamp(topic, millis)).offset, offset)
    }
  },
  async offsets() {
    const c = await reads(...'abcd')
    await until(async () => (await committed()) === '4')
    await c.stop()
    await send('e')
    await (await reads('e')).stop()
    await admin.setOffsets({ groupId: topic, topic, partitions: [{ partition: 0, offset: '2' }] })
    await reads(...'cde')
  },
  async rebalance() {
    const a = await consume()
    await a.owns(2)
    // Members from one Kafka object share their offsets, and an empty assignment of one crashes the other.
    const b = await consume({}, topic, new Kafka(config))
    await send('b', { partition: await b.owns(1) })
    await send('a', { partition: await a.owns(1) })
    await a.reads('a')
    await b.reads('b')
    await b.stop()
    await a.owns(2)
  },
  async pattern() { // KafkaJS matches the topics once, when it subscribes
    await (await consume({}, new RegExp(`^${topic}.*`))).reads(...'abcd')
  },
  async transactions() {
    const p = await txnProducer()
    await (await begin(p, 'first')).commit()
    await (await begin(p, 'aborted')).abort()
    const txn = await begin(p, 'last')
    const consumerGroupId = `${topic}-source`
    await txn.sendOffsets({ consumerGroupId, topics: [{ topic, partitions: [{ partition: 0, offset: '1' }] }] })
    deepEqual(await committed(consumerGroupId), '-1')
    await txn.commit()
    await until(async () => (await committed(consumerGroupId)) === '1')
    await reads('first', 'last')
    await (await consume({ groupId: `${topic}-all`, readUncommitted: true })).reads('first', 'aborted', 'last')
  },
  async fencing() {
    const old = await begin(await txnProducer(), 'old')
    const txn = await begin(await txnProducer(), 'new')
    await rejects(old.commit(), { type: 'INVALID_PRODUCER_EPOCH' })
    await txn.commit()
    await reads('new')
  },
  async txntimeout() {
    const late = begin(await txnProducer(1000), 'late')
    await Promise.allSettled([late]) // on a slow machine, even this is too late
    await send('plain')
    await reads('plain')
    await rejects(late.then(txn => txn.commit()), { type: 'INVALID_PRODUCER_EPOCH' })
  },
  async admin() {
    const name = `${topic}-new`
    const create = () => admin.createTopics({ topics: [{ topic: name, numPartitions: 1 }], waitForLeaders: false })
    deepEqual([await create(), await create()], [true, false])
    await until(async () => (await admin.listTopics()).includes(name))
    await admin.createPartitions({ topicPartitions: [{ topic: name, count: 3 }] })
    await until(async () => (await admin.fetchTopicMetadata({ topics: [name] })).topics[0].partitions.length === 3)
    const resources = [{
      type: ConfigResourceTypes.TOPIC, name,
      configNames: ['retention.ms'], configEntries: [{ name: 'retention.ms', value: '60000' }],
    }]
    await admin.alterConfigs({ resources })
    const setting = async () => (await admin.describeConfigs({ resources })).resources[0].configEntries[0]
    await until(async () => (await setting()).configValue === '60000')
    await admin.deleteTopics({ topics: [name], timeout: sessionTimeout })
    await until(async () => !(await admin.listTopics()).includes(name))

    await admin.deleteTopicRecords({ topic, partitions: [{ partition: 0, offset: '2' }] })
    const member = await reads(...'cd')
    deepEqual((await admin.describeGroups([topic])).groups.map(g => [g.state, g.members.length]), [['Stable', 1]])
    ok((await admin.listGroups()).groups.some(g => g.groupId === topic))
    await rejects(admin.deleteGroups([topic]), groupError('NON_EMPTY_GROUP'))
    await member.stop()
    await admin.deleteGroups([topic])
    deepEqual(await committed(), '-1')
  },
  async unknown() {
    const topics = [`${topic}-new`]
    deepEqual(await committed(), '-1')
    deepEqual((await admin.describeGroups([topic])).groups[0].state, 'Dead')
    await rejects(admin.deleteGroups([topic]), groupError('GROUP_ID_NOT_FOUND'))
    await rejects(admin.fetchTopicMetadata({ topics }), { type: 'UNKNOWN_TOPIC_OR_PARTITION' })
  },
  async sasl() {
    const login = password => new Kafka({
      ...config, brokers: [process.env.SECURE_BROKER], authenticationTimeout: sessionTimeout,
      ssl: { ca: readFileSync(process.env.CA_FILE) }, sasl: { mechanism: 'plain', username: 'interop', password },
    })
    await rejects(connect(login('wrong').admin()), { name: 'KafkaJSSASLAuthenticationError' })
    kafka = login('right')
    await reads(...'abcd')
  },
}

async function main() {
  for await (const line of createInterface({ input: process.stdin })) {
    const words = line.split(' ')
    topic = words[1]
    kafka = new Kafka(config)
    admin = await connect(kafka.admin())
    await scenarios[words[0]]()
    await Promise.all(connected.splice(0).map(client => client.disconnect()))
    console.log('ok')
  }
}

main()
