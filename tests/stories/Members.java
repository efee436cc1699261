import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.Arrays;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.protocol.heartbeat.MessageModel;

/**
 * One JVM for the classic consumers of all stories. It prints its port, and each connection is a member.
 *
 * <p>A connection sends NAMESERVER;GROUP;TOPICS;TAGS;KIND;ORDER;START, and its end stops the member. It
 * gets an empty line after the start, and then the body of each handled message.
 *
 * <p>A script adds ;BAD;TIMES;RETRIES. The messages with the numbers BAD then fail so many times, and each
 * delivery gets a line with its fields.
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
            BufferedReader in = new BufferedReader(new InputStreamReader(socket.getInputStream(), "UTF-8"));
            PrintStream out = new PrintStream(socket.getOutputStream(), true);
            String[] words = in.readLine().split(";");
            ConsumeFromWhere start = words[6].equals("latest")
                ? ConsumeFromWhere.CONSUME_FROM_LAST_OFFSET : ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET;
            try (AutoCloseable member = words[4].equals("javapull") ? pull(words, start, out) : push(words, start, out)) {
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
        client.setMqClientApiTimeout(30000);
        client.setPollNameServerInterval(3000);
    }

    private static MessageSelector selector(String text) {
        return text.startsWith("sql:") ? MessageSelector.bySql(text.substring(4)) : MessageSelector.byTag(text);
    }

    private static boolean handle(MessageExt message, String[] words, PrintStream out) {
        String body = new String(message.getBody());
        if (words.length == 7) {
            out.println(body);
            return true;
        }
        String number = body.substring(1, body.indexOf(','));
        out.println(Arrays.asList(number, message.getReconsumeTimes(), message.getTopic(), message.getTags(),
            message.getKeys(), message.getFlag(), message.getUserProperty("region"), body.hashCode()));
        return !List.of(words[7].split(",")).contains(number) || message.getReconsumeTimes() >= Integer.parseInt(words[8]);
    }

    private static AutoCloseable push(String[] words, ConsumeFromWhere start, PrintStream out) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(words[1]);
        configure(consumer, words[0]);
        consumer.setConsumeFromWhere(start);
        consumer.setClientRebalance(!words[4].equals("javapop"));
        consumer.setMessageModel(words[4].equals("javacast") ? MessageModel.BROADCASTING : MessageModel.CLUSTERING);
        consumer.setAwaitTerminationMillisWhenShutdown(5000);
        for (String topic : words[2].split(",")) {
            consumer.subscribe(topic, selector(words[3]));
        }
        if (words.length > 7) {
            consumer.setMaxReconsumeTimes(Integer.parseInt(words[9]));
        }
        if (words[5].equals("none")) {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                context.setDelayLevelWhenNextConsume(1);
                return handle(messages.get(0), words, out)
                    ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS : ConsumeConcurrentlyStatus.RECONSUME_LATER;
            });
        } else {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) ->
                handle(messages.get(0), words, out)
                    ? ConsumeOrderlyStatus.SUCCESS : ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT);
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
            consumer.subscribe(topic, selector(words[3]));
        }
        consumer.start();
        AtomicBoolean isOver = new AtomicBoolean();
        Thread polling = new Thread(() -> {
            while (!isOver.get()) {
                consumer.poll(200).forEach(message -> handle(message, words, out));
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
