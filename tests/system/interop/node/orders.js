// A test for `nebula test`: it publishes three orders, and fails if one is stored twice.
// The argument "idempotent" corrects its bug.
const assert = require("node:assert");
const { Kafka, logLevel } = require("kafkajs");

async function main() {
  const kafka = new Kafka({ brokers: process.env.KAFKA_BOOTSTRAP_SERVERS.split(","), logLevel: logLevel.NOTHING });
  const producer = kafka.producer({ idempotent: process.argv[2] === "idempotent" });
  await producer.connect();
  for (let number = 0; number < 3; number++) {
    const [stored] = await producer.send({ topic: "orders", messages: [{ partition: 0, value: `order ${number}` }] });
    assert.equal(stored.baseOffset, number, "an order is stored twice");
  }
  await producer.disconnect();
}

main();
