// examples/payments.py with RocketMQ's Java push consumer. lib/ has rocketmq-client and its jars:
//
//   ledgermq chaos -- java -cp 'lib/*' Payments.java naive       # fails
//   ledgermq chaos -- java -cp 'lib/*' Payments.java idempotent  # passes

import java.util.HashSet;
import java.util.Set;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;

public class Payments {
    static final int AMOUNT = 10;
    // They stand for a database, which would change both in one transaction.
    static final Set<String> booked = new HashSet<>();
    static int balance;

    static synchronized void book(Message payment, boolean idempotent) {
        boolean isNew = booked.add(payment.getKeys());
        if (isNew || !idempotent) {
            balance += Integer.parseInt(new String(payment.getBody()));
        }
    }

    static synchronized int bookedCount() {
        return booked.size();
    }

    static void awaitBooked(int count) throws InterruptedException {
        while (bookedCount() < count) {
            Thread.sleep(100);
        }
    }

    /** Sends a payment until the broker has acknowledged it. */
    static void pay(DefaultMQProducer producer, int number) throws InterruptedException {
        byte[] amount = String.valueOf(AMOUNT).getBytes();
        while (true) {
            Thread.sleep(50);
            try {
                producer.send(new Message("Payments", "", "payment-" + number, amount));
                return;
            } catch (Exception e) {
                System.out.println("payment " + number + " again: " + e.getClass().getSimpleName());
            }
        }
    }

    /** Starts a consumer. One whose start has failed cannot be started again. */
    static DefaultMQPushConsumer consume(String nameServers, boolean idempotent) throws Exception {
        while (true) {
            DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("billing");
            consumer.setNamesrvAddr(nameServers);
            consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
            // By default it looks for a new topic every 30 s.
            consumer.setPollNameServerInterval(1000);
            consumer.subscribe("Payments", "*");
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                messages.forEach(payment -> book(payment, idempotent));
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
            try {
                consumer.start();
                return consumer;
            } catch (Exception e) {
                System.out.println("start again: " + e.getClass().getSimpleName());
                Thread.sleep(200);
            }
        }
    }

    public static void main(String[] args) throws Exception {
        if (args.length == 0 || !args[0].matches("naive|idempotent")) {
            System.err.println("Usage: Payments naive|idempotent [COUNT]");
            System.exit(2);
        }
        boolean idempotent = args[0].equals("idempotent");
        int count = args.length > 1 ? Integer.parseInt(args[1]) : 200;
        String nameServers = System.getenv().getOrDefault("NAMESRV_ADDR", "localhost:9876");

        DefaultMQProducer producer = new DefaultMQProducer("shop");
        producer.setNamesrvAddr(nameServers);
        producer.start();
        pay(producer, 0); // creates the topic

        DefaultMQPushConsumer consumer = consume(nameServers, idempotent);
        awaitBooked(1);
        for (int number = 1; number < count; number++) {
            pay(producer, number);
        }
        awaitBooked(count);
        consumer.shutdown();
        producer.shutdown();
        System.out.println("paid " + count * AMOUNT + ", balance " + balance);
        System.exit(balance == count * AMOUNT ? 0 : 1);
    }
}
