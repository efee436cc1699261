import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * One JVM for the classic consumers of all stories. It prints its port, and each connection is a member.
 *
 * <p>A connection sends NAMESERVER;GROUP;TOPICS;TAGS;KIND;ORDER;START, and its end stops the member. It
 * gets an empty line after the start, and then the body of each handled message.
 */
public final class Members {
    public static void main(String[] arguments) throws Exception {
        ServerSocket server = new ServerSocket(0, 50, InetAddress.getLoopbackAddress());
        System.out.println(server.getLocalPort());
        while (true) {
            Socket socket = server.accept();
            new Thread(() -> serve(socket)).start();
        }
    }

    private static void serve(Socket socket) {
        try (socket) {
            BufferedReader in = new BufferedReader(new InputStreamReader(socket.getInputStream()));
            PrintStream out = new PrintStream(socket.getOutputStream(), true);
            String[] words = in.readLine().split(";");
            ConsumeFromWhere start = words[6].equals("latest")
                ? ConsumeFromWhere.CONSUME_FROM_LAST_OFFSET : ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET;
            try (AutoCloseable member = words[4].equals("java") ? push(words, start, out) : pull(words, start, out)) {
                out.println();
                in.read();
            }
        } catch (Exception e) {
            e.printStackTrace();
        }
    }

    private static void configure(ClientConfig client, String nameServer) {
        client.setNamesrvAddr(nameServer);
        client.setInstanceName(UUID.randomUUID().toString());
        client.setPollNameServerInterval(3000);
    }

    private static <T> T handle(List<MessageExt> messages, PrintStream out, T result) {
        messages.forEach(message -> out.println(new String(message.getBody())));
        return result;
    }

    private static AutoCloseable push(String[] words, ConsumeFromWhere start, PrintStream out) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(words[1]);
        configure(consumer, words[0]);
        consumer.setConsumeFromWhere(start);
        consumer.setAwaitTerminationMillisWhenShutdown(5000);
        for (String topic : words[2].split(",")) {
            consumer.subscribe(topic, words[3]);
        }
        if (words[5].equals("none")) {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) ->
                handle(messages, out, ConsumeConcurrentlyStatus.CONSUME_SUCCESS));
        } else {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) ->
                handle(messages, out, ConsumeOrderlyStatus.SUCCESS));
        }
        consumer.start();
        return consumer::shutdown;
    }

    private static AutoCloseable pull(String[] words, ConsumeFromWhere start, PrintStream out) throws Exception {
        DefaultLitePullConsumer consumer = new DefaultLitePullConsumer(words[1]);
        configure(consumer, words[0]);
        consumer.setConsumeFromWhere(start);
        // A held pull occupies a thread.
        consumer.setPullThreadNums(200);
        for (String topic : words[2].split(",")) {
            consumer.subscribe(topic, words[3]);
        }
        consumer.start();
        AtomicBoolean isOver = new AtomicBoolean();
        Thread polling = new Thread(() -> {
            while (!isOver.get()) {
                handle(consumer.poll(200), out, null);
            }
        });
        polling.start();
        return () -> {
            isOver.set(true);
            polling.join();
            consumer.commitSync();
            consumer.shutdown();
        };
    }
}
