// Logs in by one mechanism over TLS, and publishes records for some seconds, at least one:
// node login.js BROKERS CA MECHANISM USER PASSWORD TOPIC [SECONDS] [CERTIFICATE]
// The password of "oauthbearer" is a list of tokens, one for each login.
const fs = require("fs");
const { Kafka, logLevel } = require("kafkajs");

const [brokers, ca, mechanism, username, password, topic, seconds, certificate] = process.argv.slice(2);
const ssl = { ca: [fs.readFileSync(ca, "utf8")] };
let sasl = { mechanism, username, password };
if (mechanism === "certificate") {
  ssl.cert = ssl.key = fs.readFileSync(certificate, "utf8");
  sasl = undefined;
} else if (mechanism === "oauthbearer") {
  const tokens = JSON.parse(password);
  sasl = { mechanism, oauthBearerProvider: async () => ({ value: tokens.length > 1 ? tokens.shift() : tokens[0] }) };
}
const kafka = new Kafka({ brokers: brokers.split(","), ssl, sasl, logLevel: logLevel.NOTHING });

(async () => {
  const producer = kafka.producer();
  await producer.connect();
  const end = Date.now() + 1000 * (seconds || 0);
  let row;
  do {
    if (row) await new Promise((go) => setTimeout(go, 500));
    [row] = await producer.send({ topic, messages: [{ value: "x", partition: 0 }] });
  } while (Date.now() < end);
  console.log(JSON.stringify({ offset: row.baseOffset }));
  await producer.disconnect();
})();
