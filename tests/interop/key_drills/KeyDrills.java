// Drills of keys with the official gRPC client for Java; test_key_drills.py has their results.
// java KeyDrills.java HOST:PORT TOPIC DRILL. The names of the consumer groups start with the topic.
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.rocketmq.client.apis.*;
import org.apache.rocketmq.client.apis.consumer.*;
import org.apache.rocketmq.client.apis.message.*;
import org.apache.rocketmq.client.apis.producer.*;

public class KeyDrills {
    static final ClientServiceProvider CLIENTS = ClientServiceProvider.loadService();
    static final Duration INVISIBLE = Duration.ofSeconds(10);
    // The longest wait for an expected delivery, and the wait for an unexpected one.
    static final int PATIENCE_S = 40, QUIET_S = 1;
    static ClientConfiguration config;
    static Producer producer;
    static String topic;
    static boolean isLite;

    static String body(MessageView m) {
        return StandardCharsets.UTF_8.decode(m.getBody().duplicate()).toString();
    }

    static String shown(MessageView m) {
        return body(m) + "#" + m.getDeliveryAttempt();
    }

    static List<String> shown(List<MessageView> messages) {
        return Arrays.asList(messages.stream().map(KeyDrills::shown).toArray(String[]::new));
    }

    /** Sends messages whose key is their body without the last digit. */
    static void send(String bodies) throws Exception {
        for (String body : bodies.split(" ")) {
            String key = body.substring(0, body.length() - 1);
            MessageBuilder b = CLIENTS.newMessageBuilder().setTopic(topic).setBody(body.getBytes());
            producer.send((isLite ? b.setLiteTopic(key) : b.setMessageGroup(key)).build());
        }
    }

    /** Records deliveries. The handler of the message `stuck0` never returns. */
    static class Heard implements MessageListener {
        final BlockingQueue<String> got = new LinkedBlockingQueue<>();
        final Map<String, ConsumeResult> once = new ConcurrentHashMap<>();

        public ConsumeResult consume(MessageView m) {
            if (body(m).equals("stuck0")) new Semaphore(0).acquireUninterruptibly();
            ConsumeResult result = once.remove(body(m));
            got.add(shown(m));
            return result == null ? ConsumeResult.SUCCESS : result;
        }

        /** Waits for so many deliveries; returns them and any further ones, by key. */
        List<String> take(int count) throws Exception {
            List<String> list = new ArrayList<>();
            for (String one; (one = got.poll(list.size() < count ? PATIENCE_S : QUIET_S, TimeUnit.SECONDS)) != null;)
                list.add(one);
            list.sort(Comparator.comparing(text -> text.substring(0, text.indexOf('#') - 1)));
            return list;
        }

        LitePushConsumer subscribe(String group, String... names) throws Exception {
            LitePushConsumer consumer = CLIENTS.newLitePushConsumerBuilder().setClientConfiguration(config)
                .setConsumerGroup(topic + group).bindTopic(topic).setMessageListener(this).build();
            for (String name : names) consumer.subscribeLite(name);
            return consumer;
        }
    }

    static void shared() throws Exception {
        Heard one = new Heard(), two = new Heard();
        send("a1 a2 z1");
        LitePushConsumer first = one.subscribe("shared", "a", "b");
        System.out.println("sent before the subscription: " + one.take(2));
        one.once.put("a3", ConsumeResult.FAILURE);
        send("a3 a4 b1");
        System.out.println("a3 fails once: " + one.take(4));
        one.once.put("a5", ConsumeResultSuspend.of(Duration.ofSeconds(6)));
        send("a5 a6 b2");
        System.out.println("a5 is suspended: " + one.take(2) + " then " + one.take(2));
        first.unsubscribeLite("a");
        send("a7");
        System.out.println("after unsubscribing: " + one.take(0));
        two.subscribe("shared", "a");
        System.out.println("another member continues: " + two.take(1));
    }

    static void exclusive() throws Exception {
        Heard old = new Heard(), fresh = new Heard();
        LitePushConsumer evicted = old.subscribe("exclusive", "c");
        send("c1");
        System.out.println("exclusive, first owner: " + old.take(1));
        fresh.subscribe("exclusive", "c");
        send("c2 c3");
        System.out.println("exclusive, new and old: " + fresh.take(2) + " " + old.take(0)
            + "; the old one has " + evicted.getLiteTopicSet());
    }

    static void options() throws Exception {
        Heard heard = new Heard();
        LitePushConsumer reader = heard.subscribe("shared");
        send("d0 d1 d2 d3 e0 e1 f0 f1 f2 f3 g0 g1 g2 g3");
        reader.subscribeLite("d", OffsetOption.MIN_OFFSET);
        reader.subscribeLite("e", OffsetOption.MAX_OFFSET);
        reader.subscribeLite("f", OffsetOption.ofOffset(2));
        reader.subscribeLite("g", OffsetOption.ofTailN(1));
        send("e4");
        System.out.println("from first, end, offset 2, last 1: " + heard.take(8));
        reader.unsubscribeLite("d");
        reader.subscribeLite("d", OffsetOption.ofOffset(3));
        System.out.println("again from offset 3: " + heard.take(1));
    }

    static void simple() throws Exception {
        LiteSimpleConsumer simple = CLIENTS.newLiteSimpleConsumerBuilder().setClientConfiguration(config)
            .setConsumerGroup(topic + "shared").bindTopic(topic).setAwaitDuration(Duration.ofSeconds(5)).build();
        simple.subscribeLite("h");
        simple.subscribeLite("i");
        send("h1 h2");
        List<MessageView> held = simple.receive(1, INVISIBLE), again = List.of();
        send("i1");
        List<MessageView> other = simple.receive(8, INVISIBLE);
        for (MessageView m : other) simple.ack(m);
        System.out.println("simple, h1 is not acknowledged: " + shown(held) + " " + shown(other));
        for (int n = 0; n < 10 && again.isEmpty(); n++) again = simple.receive(8, INVISIBLE);
        System.out.println("after its invisible time: " + shown(again));
    }

    /** A stuck key and 39 others have 5 messages each. */
    static void blocking(String drill) throws Exception {
        for (int n = 0; n < 5; n++) {
            send("stuck" + n);
            for (int key = 10; key < 49; key++) send("k" + key + n);
        }
        Heard heard = new Heard();
        if (isLite) heard.subscribe("all");
        else CLIENTS.newPushConsumerBuilder().setClientConfiguration(config).setConsumerGroup(topic + "keys")
            .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL))
            .setEnableFifoConsumeAccelerator(drill.equals("push-parallel")).setMessageListener(heard).build();
        System.out.println(String.join(" ", heard.take(39 * 5)));
    }

    public static void main(String[] args) {
        try {
            config = ClientConfiguration.newBuilder().setEndpoints(args[0]).enableSsl(false)
                .setRequestTimeout(Duration.ofSeconds(20)).build();
            topic = args[1];
            isLite = args[2].startsWith("lite");
            producer = CLIENTS.newProducerBuilder().setClientConfiguration(config).setTopics(topic).build();
            if (args[2].equals("lite")) {
                shared();
                exclusive();
                options();
                simple();
            } else blocking(args[2]);
        } catch (Exception e) {
            e.printStackTrace(System.out);
        }
        Runtime.getRuntime().halt(0);
    }
}
