package interop;

import java.nio.charset.StandardCharsets;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Sends messages in transactions, until the step is stopped. Their bodies say the outcome:
 * {@code commit}, {@code rollback}, or first unknown and then, when the broker asks,
 * {@code later-commit} or {@code later-rollback}.
 *
 * <p>Options: topic; group; count (of each); timeout (of a send), poll (name server) and
 * heartbeat in ms; slow: send only {@code slow}, which commits after its check has rolled it back.
 */
final class Transacted implements TransactionListener {
    private final Step step;

    private Transacted(Step step) {
        this.step = step;
    }

    static void run(Step step) throws Exception {
        TransactionMQProducer producer = new TransactionMQProducer(step.text("group"), Keys.hook());
        producer.setNamesrvAddr(step.nameServer);
        producer.setSendMsgTimeout(step.number("timeout", 3000));
        producer.setPollNameServerInterval(step.number("poll", 1000));
        producer.setHeartbeatBrokerInterval(step.number("heartbeat", 1000));
        producer.setInstanceName(step.instance());
        producer.setTransactionListener(new Transacted(step));
        producer.start();
        String[] outcomes = step.number("slow", 0) == 1
            ? new String[] {"slow"} : new String[] {"commit", "rollback", "later-commit", "later-rollback"};
        for (int i = 0; i < step.number("count", 1); i++) {
            for (String outcome : outcomes) {
                String body = outcome.equals("slow") ? outcome : outcome + "-" + i;
                Message message = new Message(step.text("topic"), body.getBytes(StandardCharsets.UTF_8));
                Report.event("sent", step.label,
                    "body", body,
                    "status", producer.sendMessageInTransaction(message, null).getSendStatus());
            }
        }
        step.over.await(60, TimeUnit.SECONDS);
        producer.shutdown();
    }

    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
        String body = new String(message.getBody(), StandardCharsets.UTF_8);
        if (body.equals("slow")) {
            try {
                Thread.sleep(6000);
            } catch (InterruptedException e) {
                throw new IllegalStateException(e);
            }
            return LocalTransactionState.COMMIT_MESSAGE;
        }
        return body.startsWith("later") ? LocalTransactionState.UNKNOW : outcome(body);
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        String body = new String(message.getBody(), StandardCharsets.UTF_8);
        Report.event("asked", step.label, "body", body, "topic", message.getTopic());
        return outcome(body);
    }

    private static LocalTransactionState outcome(String body) {
        return body.contains("commit")
            ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
    }
}
