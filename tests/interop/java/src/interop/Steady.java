package interop;

import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Producers and consumers with default settings that report each message, for traffic.py.
 *
 * <p>Reflection is for what some client versions lack, or have in another package.
 */
final class Steady {
    private static final int SEND_PAUSE_MS = 40;
    private static final Map<String, DefaultMQPushConsumer> CONSUMERS = new ConcurrentHashMap<>();

    private Steady() {
    }

    /**
     * Options: those of {@link Sending}; kind=chosen (a selector picks the queue by a key); keyCount
     * (the keys are used in turn; by default each message has its own); pause (ms between sends).
     */
    static void send(Step step) throws Exception {
        DefaultMQProducer producer = Sending.started(step);
        boolean isChosen = step.text("kind").equals("chosen");
        for (int i = 0; !step.over.await(step.number("pause", SEND_PAUSE_MS), TimeUnit.MILLISECONDS); i++) {
            Message message = Sending.message(step, i);
            int key = i % step.number("keyCount", Integer.MAX_VALUE);
            message.setKeys(step.text("keys", "key") + key); // the Python client orders by it
            try {
                SendResult result = isChosen
                    ? producer.send(message, (queues, m, k) -> queues.get((int) k % queues.size()), key)
                    : producer.send(message);
                if (result.getSendStatus() != SendStatus.SEND_OK) {
                    throw new IllegalStateException(result.toString());
                }
                Report.event("acked", step.label, "body", body(message), "atMs", System.nanoTime() / 1000000);
            } catch (Exception e) {
                Report.event("error", step.label, "error", e.toString());
            }
        }
    }

    /**
     * Options: topic; group; kind (push, orderly, broadcast, pop or lite); work (ms for each message);
     * poll (name server, ms).
     */
    static void read(Step step) throws Exception {
        String kind = step.text("kind");
        if (kind.equals("lite")) {
            poll(step);
            return;
        }
        DefaultMQPushConsumer consumer = Keys.pushConsumer(step);
        configure(consumer, step);
        if (kind.equals("broadcast")) {
            Class<?> model = DefaultMQPushConsumer.class.getMethod("getMessageModel").getReturnType();
            DefaultMQPushConsumer.class.getMethod("setMessageModel", model)
                .invoke(consumer, model.getField("BROADCASTING").get(null));
        } else if (kind.equals("pop")) {
            DefaultMQPushConsumer.class.getMethod("setClientRebalance", boolean.class).invoke(consumer, false);
        }
        consumer.subscribe(step.text("topic"), "*");
        if (kind.equals("orderly")) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                handle(step, messages);
                return ConsumeOrderlyStatus.SUCCESS;
            });
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                handle(step, messages);
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
        }
        CONSUMERS.put(step.label, consumer);
        consumer.start();
    }

    /** Suspends or resumes the push consumer with this step's label. */
    static void suspend(Step step, boolean isSuspended) {
        if (isSuspended) {
            CONSUMERS.get(step.label).suspend();
        } else {
            CONSUMERS.get(step.label).resume();
        }
    }

    private static void poll(Step step) throws Exception {
        Class<?> type = Class.forName("org.apache.rocketmq.client.consumer.DefaultLitePullConsumer");
        Object consumer = type.getConstructor(String.class).newInstance(step.text("group"));
        configure((ClientConfig) consumer, step);
        type.getMethod("subscribe", String.class, String.class).invoke(consumer, step.text("topic"), "*");
        type.getMethod("start").invoke(consumer);
        while (step.over.getCount() > 0) {
            handle(step, (List<?>) type.getMethod("poll").invoke(consumer));
        }
    }

    private static void configure(ClientConfig client, Step step) {
        client.setNamesrvAddr(step.nameServer);
        client.setInstanceName(step.instance());
        client.setPollNameServerInterval(step.number("poll", client.getPollNameServerInterval()));
    }

    private static void handle(Step step, List<?> messages) {
        for (Object one : messages) {
            MessageExt message = (MessageExt) one;
            Report.event("received", step.label, "body", body(message), "offset", message.getQueueOffset());
            Loop.pause(step.number("work", 0));
        }
    }

    private static String body(Message message) {
        return new String(message.getBody(), StandardCharsets.UTF_8);
    }
}
