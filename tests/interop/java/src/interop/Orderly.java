package interop;

import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * A push consumer with an orderly listener, until the step is stopped. It refuses every tenth message of a queue the
 * first time.
 *
 * <p>Options: topic; group; assigned=broker (5.x: the broker assigns the queues, not the clients); refuses=no;
 * bodies=no (events omit them); seconds (the longest run, 120 by default).
 */
final class Orderly {
    private Orderly() {
    }

    static void run(Step step) throws Exception {
        DefaultMQPushConsumer consumer = Keys.pushConsumer(step);
        if (step.text("assigned", "").equals("broker")) {
            DefaultMQPushConsumer.class.getMethod("setClientRebalance", boolean.class)
                .invoke(consumer, false);
        }
        consumer.setNamesrvAddr(step.nameServer);
        consumer.setPollNameServerInterval(1000);
        consumer.setInstanceName(step.instance());
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(step.text("topic"), "*");
        boolean refuses = !step.text("refuses", "").equals("no");
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            for (MessageExt message : messages) {
                Pushed.received(step, message);
                if (refuses && message.getQueueOffset() % 10 == 0 && message.getReconsumeTimes() == 0) {
                    return ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT;
                }
            }
            return ConsumeOrderlyStatus.SUCCESS;
        });
        consumer.start();
        Report.event("started", step.label);
        step.over.await(step.number("seconds", 120), TimeUnit.SECONDS);
        consumer.shutdown();
    }
}
