// copy.mjs BOOTSTRAP, as applications/drivers.rs describes.
import kafkajs from "kafkajs";

const NAME = "copier";
const DESTINATIONS = { in: "staged", staged: "out" };

const kafka = new kafkajs.Kafka({
  brokers: process.argv[2].split(","),
  connectionTimeout: 10_000,
  retry: { retries: 10, maxRetryTime: 1000 },
  logLevel: kafkajs.logLevel.WARN,
});
const producer = kafka.producer({
  transactionalId: NAME,
  idempotent: true,
  maxInFlightRequests: 1,
  createPartitioner: kafkajs.Partitioners.DefaultPartitioner,
});
const consumer = kafka.consumer({ groupId: NAME, sessionTimeout: 6000, heartbeatInterval: 1000, maxWaitTimeInMs: 100 });
// kafkajs does not ask for stable offsets, so after a rebalance it may fetch again what this process has committed.
const positions = new Map();

function exit(error) {
  console.error(error);
  process.exit(1);
}

async function begin(topic, partition, values, offset) {
  const transaction = await producer.transaction();
  await transaction.send({ topic: DESTINATIONS[topic], messages: values.map((value) => ({ partition, value })) });
  const topics = [{ topic, partitions: [{ partition, offset: String(offset) }] }];
  await transaction.sendOffsets({ consumerGroupId: NAME, topics });
  return transaction;
}

async function copy({ topic, partition, messages }) {
  const key = `${topic}-${partition}`;
  const unseen = messages.filter((message) => Number(message.offset) >= (positions.get(key) ?? 0));
  if (unseen.length === 0) return;
  const position = Number(unseen.at(-1).offset) + 1;
  await (await begin(topic, partition, ["aborted"], position + 1000)).abort();
  await (await begin(topic, partition, unseen.map((message) => message.value), position)).commit();
  positions.set(key, position);
}

// The producer comes first: it ends the transaction of a previous instance, which makes the offsets stable.
await producer.connect();
await (await producer.transaction()).abort();
consumer.on(consumer.events.CRASH, (event) => exit(event.payload.error));
await consumer.connect();
await consumer.subscribe({ topics: Object.keys(DESTINATIONS), fromBeginning: true });
await consumer.run({ autoCommit: false, eachBatch: ({ batch }) => copy(batch).catch(exit) });
