package interop;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientConfigurationBuilder;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.FilterExpressionType;
import org.apache.rocketmq.client.apis.consumer.LitePushConsumer;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.SendReceipt;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/**
 * Runs steps with RocketMQ's gRPC client for Java: {@code grpc_clients.py} says which.
 *
 * <p>{@code GrpcDriver <host:port> [tls]}
 */
public final class GrpcDriver {
    // Leaders are killed meanwhile.
    private static final long PATIENCE_NS = TimeUnit.SECONDS.toNanos(60);
    private static final Duration TIMEOUT = Duration.ofSeconds(10);
    private static final ClientServiceProvider CLIENTS = ClientServiceProvider.loadService();

    private final ClientConfiguration configuration;
    // What is not referred to may be collected.
    private final List<Object> running = new ArrayList<>();
    private final Map<String, Producer> producers = new HashMap<>();
    private final Semaphore inFlight = new Semaphore(128);

    private GrpcDriver(String address, boolean tls) {
        ClientConfigurationBuilder builder = ClientConfiguration.newBuilder()
            .setEndpoints(address).enableSsl(tls).setRequestTimeout(TIMEOUT);
        String key = System.getenv("LEDGERMQ_ACCESS_KEY");
        if (key != null) {
            String secret = System.getenv("LEDGERMQ_SECRET_KEY");
            builder.setCredentialProvider(new StaticSessionCredentialsProvider(key, secret));
        }
        configuration = builder.build();
    }

    public static void main(String[] args) throws IOException {
        GrpcDriver driver = new GrpcDriver(args[0], args.length > 1);
        BufferedReader lines = new BufferedReader(
            new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = lines.readLine()) != null; ) {
            Step step = new Step(line, args[0]);
            try {
                driver.run(step);
            } catch (Throwable e) {
                Report.event("failed", step.label, "error", e.toString());
            }
            Report.event("end", step.label);
        }
        System.exit(0);
    }

    private void run(Step step) throws Exception {
        switch (step.name) {
            case "consume":
                consume(step);
                break;
            case "receive":
                receive(step);
                break;
            case "send":
                send(step);
                break;
            default:
                throw new IllegalArgumentException("no such step: " + step.name);
        }
    }

    /** Consumes until the process ends; reports each message, and refuses some. */
    private void consume(Step step) throws ClientException {
        if (!step.text("name", "").isEmpty()) {
            LitePushConsumer lite = CLIENTS.newLitePushConsumerBuilder()
                .setClientConfiguration(configuration)
                .setConsumerGroup(step.text("group"))
                .bindTopic(step.text("topic"))
                .setMessageListener(message -> handle(step, message))
                .build();
            running.add(lite);
            lite.subscribeLite(step.text("name"));
            return;
        }
        String sql = step.text("sql", "");
        FilterExpression wanted = sql.isEmpty()
            ? new FilterExpression(step.text("tag", "*"))
            : new FilterExpression(sql, FilterExpressionType.SQL92);
        running.add(CLIENTS.newPushConsumerBuilder()
            .setClientConfiguration(configuration)
            .setConsumerGroup(step.text("group"))
            .setSubscriptionExpressions(Collections.singletonMap(step.text("topic"), wanted))
            .setMessageListener(message -> handle(step, message))
            .build());
    }

    private static ConsumeResult handle(Step step, MessageView message) {
        reportReceived(step, message);
        pause(seconds(step));
        String body = body(message);
        Report.event("handled", step.label, "body", body);
        boolean isRefused = body.equals("dead")
            || body.equals("refused") && message.getDeliveryAttempt() == 1;
        return isRefused ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
    }

    private static void reportReceived(Step step, MessageView message) {
        Report.event("received", step.label,
            "body", body(message),
            "attempt", message.getDeliveryAttempt(),
            "group", message.getMessageGroup().orElse(null),
            "tag", message.getTag().orElse(null),
            "key", String.join(" ", message.getKeys()),
            "number", message.getProperties().get("number"));
    }

    private static String body(MessageView message) {
        return StandardCharsets.UTF_8.decode(message.getBody()).toString();
    }

    /** Consumes until the process ends, with a simple consumer. */
    private void receive(Step step) throws ClientException {
        SimpleConsumer consumer = CLIENTS.newSimpleConsumerBuilder()
            .setClientConfiguration(configuration)
            .setConsumerGroup(step.text("group"))
            .setSubscriptionExpressions(Collections.singletonMap(step.text("topic"), FilterExpression.SUB_ALL))
            .setAwaitDuration(Duration.ofSeconds(5))
            .build();
        running.add(consumer);
        Thread thread = new Thread(() -> receiveAll(step, consumer));
        thread.setDaemon(true);
        thread.start();
    }

    private static void receiveAll(Step step, SimpleConsumer consumer) {
        Duration invisible = Duration.ofSeconds(step.number("invisible", 20));
        while (true) {
            try {
                for (MessageView message : consumer.receive(16, invisible)) {
                    try {
                        take(step, consumer, message);
                    } catch (ClientException e) {
                        Report.event("error", step.label, "error", e.toString());
                    }
                }
            } catch (Exception e) {
                Report.event("error", step.label, "error", e.toString());
                pause(0.2);
            }
        }
    }

    private static void take(Step step, SimpleConsumer consumer, MessageView message)
        throws ClientException {
        reportReceived(step, message);
        String body = body(message);
        if (body.equals("hidden")) {
            consumer.changeInvisibleDuration(message, Duration.ofSeconds(2));
        }
        if (body.equals("refused") && message.getDeliveryAttempt() == 1) {
            consumer.changeInvisibleDuration(message, Duration.ofSeconds(1));
        } else {
            consumer.ack(message);
        }
    }

    /** Sends messages of one kind. */
    private void send(Step step) throws Exception {
        String topic = step.text("topic");
        String kind = step.text("kind");
        Producer producer = producers.get(topic);
        if (producer == null) {
            producer = CLIENTS.newProducerBuilder()
                .setClientConfiguration(configuration)
                .setTopics(topic)
                .setTransactionChecker(message -> message.getKeys().contains("slow")
                    ? TransactionResolution.ROLLBACK : TransactionResolution.COMMIT)
                .build();
            producers.put(topic, producer);
        }
        String[] bodies = step.text("bodies").split(" ");
        for (int i = 0; i < bodies.length; i++) {
            MessageBuilder message = CLIENTS.newMessageBuilder().setTopic(topic)
                .setBody(bodies[i].getBytes(StandardCharsets.UTF_8))
                .setTag(bodies[i]).setKeys(bodies[i]).addProperty("number", String.valueOf(i));
            switch (kind) {
                case "commit":
                case "rollback":
                case "open":
                    transact(producer, message.build(), kind);
                    continue;
                case "flood":
                    inFlight.acquire();
                    producer.sendAsync(message.build()).whenComplete((sent, error) -> inFlight.release());
                    continue;
                case "fifo":
                    message.setMessageGroup("é" + i % step.number("groups", 3));
                    break;
                case "lite":
                    message.setLiteTopic("n" + i % step.number("groups", 3));
                    break;
                case "delay":
                case "recall":
                    message.setDeliveryTimestamp(System.currentTimeMillis() + 3000);
                    break;
                default:
                    break;
            }
            SendReceipt receipt = persist(producer, step, message.build());
            pause(seconds(step));
            if (kind.equals("recall")) {
                producer.recallMessage(topic, receipt.getRecallHandle());
            }
        }
    }

    private static void transact(Producer producer, Message message, String kind)
        throws ClientException, InterruptedException {
        Transaction transaction = producer.beginTransaction();
        producer.send(message, transaction);
        Thread.sleep(message.getKeys().contains("slow") ? 6000 : 0);
        if (kind.equals("commit")) {
            transaction.commit();
        } else if (kind.equals("rollback")) {
            transaction.rollback();
        }
    }

    /** Sends until it succeeds. */
    private static SendReceipt persist(Producer producer, Step step, Message message)
        throws Exception {
        long last = System.nanoTime() + PATIENCE_NS;
        while (true) {
            try {
                return producer.send(message);
            } catch (Exception e) {
                Report.event("error", step.label, "error", e.toString());
                if (System.nanoTime() > last) {
                    throw e;
                }
                pause(0.2);
            }
        }
    }

    private static double seconds(Step step) {
        return Double.parseDouble(step.text("pause", "0"));
    }

    private static void pause(double seconds) {
        try {
            TimeUnit.MILLISECONDS.sleep((long) (seconds * 1000));
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }
}
