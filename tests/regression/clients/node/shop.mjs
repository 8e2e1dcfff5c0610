// shop.mjs BOOTSTRAP TOPIC MODE: the applications that proxy/libraries.rs describes.
import { appendFileSync, writeSync } from "node:fs";
import kafkajs from "kafkajs";

const [bootstrap, topic, mode] = process.argv.slice(2);
const kafka = new kafkajs.Kafka({ brokers: bootstrap.split(",") });

async function produce() {
  const producer = kafka.producer({ idempotent: mode === "send-once" });
  await producer.connect();
  for (let number = 0; number < 5; number++) {
    await producer.send({ topic, messages: [{ value: `order-${number}` }] });
  }
  await producer.disconnect();
}

async function consume() {
  const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 100 });
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({
    autoCommit: false,
    eachMessage: async ({ partition, message }) => {
      const offsets = [{ topic, partition, offset: `${Number(message.offset) + 1}` }];
      if (mode === "commit-first") await consumer.commitOffsets(offsets);
      writeSync(1, `shipped ${message.value}\n`);
      appendFileSync(process.env.KAFKA_PROCESSED_FILE, `${topic} ${partition} ${message.offset}\n`);
      await consumer.commitOffsets(offsets);
      if (`${message.value}` === "order-4") process.exit(0);
    },
  });
}

await (mode.startsWith("send") ? produce() : consume());
