// Runs steps with RocketMQ's gRPC client for Node.js: `grpc_clients.py` says which.
//
// node grpc_driver.js HOST:PORT [tls]

const readline = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const {
  ConsumeResult, FilterExpression, LitePushConsumerBuilder, Producer, PushConsumer, SimpleConsumer,
} = require('rocketmq-client-nodejs');
const {
  FilterType, TransactionResolution,
} = require('rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb');

// Leaders are killed meanwhile.
const PATIENCE_MS = 60_000;
const TIMEOUT_MS = 10_000;
const { LEDGERMQ_ACCESS_KEY: accessKey, LEDGERMQ_SECRET_KEY: accessSecret } = process.env;
const CONFIGURATION = {
  endpoints: process.argv[2],
  namespace: '',
  sslEnabled: process.argv.includes('tls'),
  requestTimeout: TIMEOUT_MS,
  sessionCredentials: accessKey ? { accessKey, accessSecret } : undefined,
};

const producers = new Map();

function report(event, step, fields = {}) {
  process.stdout.write(`${JSON.stringify({ event, step, ...fields })}\n`);
}

function reportReceived(step, message) {
  report('received', step, {
    body: message.body.toString(),
    attempt: message.deliveryAttempt,
    group: message.messageGroup,
    tag: message.tag,
    key: message.keys.join(' '),
    number: message.properties.get('number'),
  });
}

/** Consumes until the process ends; reports each message, and refuses some. */
async function consume(label, { topic, group, tag = '*', sql, pause = 0, name }) {
  const wanted = sql ? new FilterExpression(sql, FilterType.SQL) : new FilterExpression(tag);
  const listener = async message => {
    reportReceived(label, message);
    await sleep(pause * 1000);
    const body = message.body.toString();
    report('handled', label, { body });
    const isRefused = body === 'dead' || (body === 'refused' && message.deliveryAttempt === 1);
    return isRefused ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
  };
  if (name) {
    const lite = await new LitePushConsumerBuilder().setClientConfiguration(CONFIGURATION)
      .setConsumerGroup(group).bindTopic(topic).setMessageListener({ consume: listener }).build();
    await lite.subscribeLite(name);
    return;
  }
  await new PushConsumer({
    ...CONFIGURATION,
    consumerGroup: group,
    subscriptions: new Map([[topic, wanted]]),
    messageListener: { consume: listener },
  }).startup();
}

/** Consumes until the process ends, with a simple consumer. */
async function receive(label, { topic, group }) {
  const consumer = new SimpleConsumer({
    ...CONFIGURATION,
    consumerGroup: group,
    subscriptions: new Map([[topic, FilterExpression.SUB_ALL]]),
    awaitDuration: 5000,
  });
  await consumer.startup();
  receiveAll(consumer, label);
}

async function receiveAll(consumer, label) {
  for (;;) {
    try {
      for (const message of await consumer.receive(16, 20_000)) await take(consumer, label, message);
    } catch (e) {
      report('error', label, { error: String(e) });
      await sleep(200);
    }
  }
}

async function take(consumer, label, message) {
  reportReceived(label, message);
  const body = message.body.toString();
  if (body === 'hidden') await consumer.changeInvisibleDuration(message, 2000);
  if (body === 'refused' && message.deliveryAttempt === 1) {
    await consumer.changeInvisibleDuration(message, 1000);
  } else {
    await consumer.ack(message);
  }
}

/** Sends messages of one kind. */
async function send(label, { topic, kind, bodies, groups = 3, pause = 0 }) {
  if (!producers.has(topic)) {
    const checker = {
      check: async ({ tag }) => TransactionResolution[tag === 'slow' ? 'ROLLBACK' : 'COMMIT'],
    };
    const started = new Producer({ ...CONFIGURATION, topics: [topic], checker });
    await started.startup();
    producers.set(topic, started);
  }
  const producer = producers.get(topic);
  for (const [number, body] of bodies.split(' ').entries()) {
    const message = {
      topic,
      body: Buffer.from(body),
      tag: body,
      keys: [body],
      properties: new Map([['number', String(number)]]),
    };
    if (kind === 'fifo') message.messageGroup = `é${number % groups}`;
    if (kind === 'lite') message.liteTopic = `n${number % groups}`;
    if (kind === 'delay' || kind === 'recall') message.deliveryTimestamp = new Date(Date.now() + 3000);
    if (['commit', 'rollback', 'open'].includes(kind)) {
      const transaction = producer.beginTransaction();
      await producer.send(message, transaction);
      if (body === 'slow') await sleep(6000);
      if (kind !== 'open') await transaction[kind]();
      continue;
    }
    const receipt = await persist(producer, label, message);
    await sleep(pause * 1000);
    if (kind === 'recall') await producer.recallMessage(topic, receipt.recallHandle);
  }
}

/** Sends until it succeeds. */
async function persist(producer, label, message) {
  const last = Date.now() + PATIENCE_MS;
  for (;;) {
    try {
      return await producer.send(message);
    } catch (e) {
      report('error', label, { error: String(e) });
      if (Date.now() > last) throw e;
      await sleep(200);
    }
  }
}

async function main() {
  const steps = { consume, receive, send };
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [name, ...options] = line.trim().split(',');
    const values = Object.fromEntries(options.map(option => option.split(/=(.*)/s, 2)));
    const label = values.as ?? name;
    try {
      await steps[name](label, values);
    } catch (e) {
      report('failed', label, { error: String(e) });
    }
    report('end', label);
  }
}

main();
