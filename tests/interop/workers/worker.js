// The worker of libraries.py for Node.js: node worker.js HOST:PORT

const readline = require('node:readline');
const { setTimeout: sleep } = require('node:timers/promises');
const rmq = require('rocketmq-client-nodejs');

const CONFIG = { endpoints: process.argv[2], namespace: '', requestTimeout: 10_000 };
const consumers = {};

function report(event, step, text = '') {
  console.log(JSON.stringify({ event, step, text, ms: Date.now() }));
}

function handler(name) {
  const deliveries = {};
  return {
    async consume(message) {
      const body = message.body.toString();
      const [pauseMs, failures] = body.split(' ').slice(2).map(Number);
      report('begin', name, body);
      await sleep(pauseMs);
      deliveries[body] = (deliveries[body] ?? 0) + 1;
      const fails = deliveries[body] <= failures;
      report(fails ? 'abort' : 'done', name, body);
      return fails ? rmq.ConsumeResult.FAILURE : rmq.ConsumeResult.SUCCESS;
    },
  };
}

async function receive(consumer, { consume }) {
  for (;;) {
    for (const message of await consumer.receive(16, 30_000)) {
      await consume(message);
      await consumer.ack(message);
    }
  }
}

const options = topic => ({ ...CONFIG, consumerGroup: topic, subscriptions: new Map([[topic, '*']]) });
const steps = {
  async push(name, topic, prefetch) {
    consumers[name] = new rmq.PushConsumer({
      ...options(topic), maxCacheMessageCount: Number(prefetch), messageListener: handler(name),
    });
    await consumers[name].startup();
  },
  async lite(name, topic, prefetch) {
    consumers[name] = await new rmq.LitePushConsumerBuilder().setClientConfiguration(CONFIG)
      .setConsumerGroup(topic).bindTopic(topic).setMaxCacheMessageCount(Number(prefetch))
      .setMessageListener(handler(name)).build();
  },
  async simple(name, topic) {
    const consumer = new rmq.SimpleConsumer(options(topic));
    await consumer.startup();
    receive(consumer, handler(name)).catch(e => report('failed', name, String(e)));
  },
  async subscribe(name, ...keys) {
    for (const key of keys) await consumers[name].subscribeLite(key);
  },
  async unsubscribe(name, ...keys) {
    for (const key of keys) await consumers[name].unsubscribeLite(key);
  },
  close: name => consumers[name].shutdown(),
};

readline.createInterface({ input: process.stdin }).on('line', line => {
  const [step, label, ...rest] = line.split(' ');
  steps[step](...rest).catch(e => report('failed', label, String(e))).then(() => report('end', label));
});
