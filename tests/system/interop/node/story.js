// node story.js BOOTSTRAP TOPIC: publish, read in a group, publish more, go on with another member; prints what each read.
const { Kafka, CompressionTypes, logLevel } = require('kafkajs')

const [bootstrap, topic] = process.argv.slice(2)
const kafka = new Kafka({ clientId: 'story', brokers: bootstrap.split(','), logLevel: logLevel.NOTHING })

async function publish(first, count) {
  const producer = kafka.producer({ idempotent: true })
  await producer.connect()
  const messages = Array.from({ length: count }, (_, i) => ({ key: `k${i}`, value: `v${first + i}`, headers: { h: 'x' } }))
  await producer.send({ topic, compression: CompressionTypes.GZIP, messages })
  await producer.disconnect()
}

async function read(count) {
  const values = []
  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 100 })
  await consumer.connect()
  await consumer.subscribe({ topics: [topic], fromBeginning: true })
  await new Promise((resolve, reject) => {
    consumer.on(consumer.events.CRASH, ({ payload }) => payload.restart || reject(payload.error))
    const eachMessage = async ({ message }) => {
      values.push(`${message.value}${message.headers.h}`)
      if (values.length === count) resolve()
    }
    consumer.run({ eachMessage }).catch(reject)
  })
  await consumer.disconnect() // commits
  return values
}

async function story() {
  const admin = kafka.admin()
  await admin.connect()
  await admin.createTopics({ topics: [{ topic, numPartitions: 3 }] })
  await publish(0, 100)
  const first = await read(100)
  await publish(100, 50)
  const second = await read(50)
  const offsets = await admin.fetchOffsets({ groupId: topic, topics: [topic] })
  await admin.disconnect()
  const committed = offsets[0].partitions.reduce((sum, row) => sum + Number(row.offset), 0)
  console.log(JSON.stringify({ first, second, committed }))
}

story().catch(error => { console.error(error); process.exit(1) })
