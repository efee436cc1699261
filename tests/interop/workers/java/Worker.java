// The worker of libraries.py for Java: java Worker HOST:PORT
import java.io.*;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.rocketmq.client.apis.*;
import org.apache.rocketmq.client.apis.consumer.*;
import org.apache.rocketmq.client.apis.message.MessageView;

public class Worker {
    static final ClientServiceProvider CLIENTS = ClientServiceProvider.loadService();
    static final Duration WAIT = Duration.ofSeconds(20), INVISIBLE = Duration.ofSeconds(30);
    final ExecutorService threads = Executors.newCachedThreadPool();
    final Map<String, Closeable> consumers = new ConcurrentHashMap<>();
    final Map<String, Integer> deliveries = new ConcurrentHashMap<>();
    ClientConfiguration config;

    static void report(String event, String step, String text) {
        System.out.println(String.format("{\"event\":\"%s\",\"step\":\"%s\",\"text\":\"%s\",\"ms\":%d}",
            event, step, text, System.currentTimeMillis()));
    }

    ConsumeResult handle(String name, MessageView message) {
        String body = StandardCharsets.UTF_8.decode(message.getBody()).toString();
        String[] words = body.split(" ");
        report("begin", name, body);
        try {
            Thread.sleep(Long.parseLong(words[2]));
        } catch (InterruptedException e) {
            throw new IllegalStateException(e);
        }
        boolean fails = deliveries.merge(name + body, 1, Integer::sum) <= Integer.parseInt(words[3]);
        report(fails ? "abort" : "done", name, body);
        return fails ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
    }

    interface Poll {
        void run() throws ClientException;
    }

    void repeat(Poll poll) {
        threads.submit(() -> {
            while (true) {
                try {
                    poll.run();
                } catch (ClientException | RuntimeException e) {
                    e.printStackTrace();
                    Thread.sleep(1000);
                }
            }
        });
    }

    void run(String step, String name, String[] arguments) throws Exception {
        if (step.equals("close")) {
            consumers.get(name).close();
            return;
        }
        String topic = arguments[0];
        Map<String, FilterExpression> wanted = Map.of(topic, FilterExpression.SUB_ALL);
        if (step.equals("push")) {
            consumers.put(name, CLIENTS.newPushConsumerBuilder().setClientConfiguration(config)
                .setConsumerGroup(topic).setSubscriptionExpressions(wanted)
                .setMaxCacheMessageCount(Integer.parseInt(arguments[1]))
                .setMessageListener(message -> handle(name, message)).build());
            return;
        }
        SimpleConsumer simple = CLIENTS.newSimpleConsumerBuilder().setClientConfiguration(config)
            .setConsumerGroup(topic).setSubscriptionExpressions(wanted).setAwaitDuration(WAIT).build();
        repeat(() -> {
            for (MessageView message : simple.receive(16, INVISIBLE)) {
                handle(name, message);
                simple.ack(message);
            }
        });
    }

    void serve(String endpoint) throws IOException {
        config = ClientConfiguration.newBuilder().setEndpoints(endpoint).enableSsl(false)
            .setRequestTimeout(Duration.ofSeconds(10)).build();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null;) {
            String[] words = line.split(" ");
            Executor executor = words[0].equals("close") ? threads : Runnable::run;
            executor.execute(() -> {
                try {
                    run(words[0], words[2], Arrays.copyOfRange(words, 3, words.length));
                } catch (Exception e) {
                    e.printStackTrace();
                    report("failed", words[1], e.getClass().getName());
                }
                report("end", words[1], "");
            });
        }
        Runtime.getRuntime().halt(0);
    }

    public static void main(String[] args) throws IOException {
        new Worker().serve(args[0]);
    }
}
