// secured.mjs CA CASE..., as security/foreign.rs describes.
import assert from "node:assert";
import { readFileSync } from "node:fs";
import kafkajs from "kafkajs";

async function produce(producer, topic, value) {
  await producer.send({ topic, messages: [{ value }] });
}

async function consume(consumer, topic, value) {
  await consumer.subscribe({ topic, fromBeginning: true });
  const { message, partition } = await new Promise((resolve, reject) => {
    consumer.on(consumer.events.CRASH, (event) => reject(event.payload.error));
    consumer.run({ autoCommit: false, eachMessage: async (payload) => resolve(payload) }).catch(reject);
  });
  assert.equal(message.value.toString(), value, `records were lost, duplicated or changed: ${message.value}`);
  await consumer.commitOffsets([{ topic, partition, offset: String(Number(message.offset) + 1) }]);
}

async function outcome(action, client, topic, value) {
  try {
    await client.connect();
    await action(client, topic, value);
    return "ok";
  } catch (error) {
    if (error instanceof assert.AssertionError) {
      throw error;
    }
    return error.type ?? error.cause?.type ?? error.name;
  } finally {
    await client.disconnect();
  }
}

const [ca, ...cases] = process.argv.slice(2);
for (const text of cases) {
  const [address, mechanism, username, password, topic] = text.split(",");
  const kafka = new kafkajs.Kafka({
    brokers: [address],
    ssl: { ca: readFileSync(ca) },
    sasl: { mechanism, username, password },
    // The default of one second includes the TLS handshake, which a busy machine can exceed.
    connectionTimeout: 60_000,
    logLevel: kafkajs.logLevel.NOTHING,
  });
  // Disconnecting waits for the pending fetch.
  const consumer = kafka.consumer({ groupId: "readers", maxWaitTimeInMs: 100 });
  console.log(await outcome(produce, kafka.producer(), topic, text), await outcome(consume, consumer, topic, text));
}
