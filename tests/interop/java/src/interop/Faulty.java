package interop;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/**
 * A push consumer with default intervals that may have a fault, until the step is stopped.
 *
 * <p>Options: topic; group; expression; orderly=true; hang and fail (the key of a message on which
 * the listener does so); pause (ms for each message, in one thread); id (instance name); queues (the
 * ids that it takes, with spaces between, whatever the other members take).
 */
final class Faulty {
    private Faulty() {
    }

    static void run(Step step) throws Exception {
        DefaultMQPushConsumer consumer = Keys.pushConsumer(step);
        consumer.setNamesrvAddr(step.nameServer);
        consumer.setInstanceName(step.text("id", step.instance()));
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(step.text("topic"), step.text("expression", "*"));
        if (step.number("pause", 0) > 0) {
            consumer.setConsumeThreadMin(1);
            consumer.setConsumeThreadMax(1);
        }
        if (!step.text("queues", "").isEmpty()) {
            takeOnly(consumer, Arrays.asList(step.text("queues").split(" ")));
        }
        if (step.text("orderly", "").equals("true")) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) ->
                handle(step, messages.get(0))
                    ? ConsumeOrderlyStatus.SUCCESS : ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT);
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) ->
                handle(step, messages.get(0))
                    ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS : ConsumeConcurrentlyStatus.RECONSUME_LATER);
        }
        consumer.start();
        Report.event("started", step.label);
        step.over.await();
        consumer.shutdown();
    }

    private static void takeOnly(DefaultMQPushConsumer consumer, List<String> ids) {
        consumer.setAllocateMessageQueueStrategy(new AllocateMessageQueueAveragely() {
            @Override
            public List<MessageQueue> allocate(
                String group, String me, List<MessageQueue> all, List<String> members) {
                List<MessageQueue> mine = new ArrayList<>(all);
                mine.removeIf(queue -> !ids.contains(String.valueOf(queue.getQueueId())));
                return mine;
            }
        });
    }

    private static boolean handle(Step step, MessageExt message) {
        try {
            if (step.text("hang", "-").equals(message.getKeys())) {
                waitForDatabase(step);
            }
            Thread.sleep(step.number("pause", 0));
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
        return !step.text("fail", "-").equals(message.getKeys());
    }

    private static void waitForDatabase(Step step) throws InterruptedException {
        step.over.await();
    }
}
