// Adds the steps that older clients cannot compile.
import java.io.IOException;
import org.apache.rocketmq.client.apis.consumer.*;
import org.apache.rocketmq.client.apis.message.MessageView;

public class LiteWorker extends Worker {
    @Override
    void run(String step, String name, String[] arguments) throws Exception {
        Object known = consumers.get(name);
        if (step.equals("lite")) {
            consumers.put(name, CLIENTS.newLitePushConsumerBuilder().setClientConfiguration(config)
                .setConsumerGroup(arguments[0]).bindTopic(arguments[0])
                .setMaxCacheMessageCount(Integer.parseInt(arguments[1]))
                .setMessageListener(message -> handle(name, message)).build());
        } else if (step.equals("litesimple")) {
            LiteSimpleConsumer simple = CLIENTS.newLiteSimpleConsumerBuilder().setClientConfiguration(config)
                .setConsumerGroup(arguments[0]).bindTopic(arguments[0]).setAwaitDuration(WAIT).build();
            consumers.put(name, simple);
            repeat(() -> {
                for (MessageView message : simple.receive(16, INVISIBLE)) {
                    handle(name, message);
                    simple.ack(message);
                }
            });
        } else if (step.equals("subscribe") && known instanceof LiteSimpleConsumer) {
            for (String key : arguments) ((LiteSimpleConsumer) known).subscribeLite(key);
        } else if (step.equals("subscribe")) {
            for (String key : arguments) ((LitePushConsumer) known).subscribeLite(key);
        } else if (step.equals("unsubscribe")) {
            for (String key : arguments) ((LitePushConsumer) known).unsubscribeLite(key);
        } else {
            super.run(step, name, arguments);
        }
    }

    public static void main(String[] args) throws IOException {
        new LiteWorker().serve(args[0]);
    }
}
