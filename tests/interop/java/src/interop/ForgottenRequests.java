package interop;

import io.netty.channel.Channel;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.remoting.netty.NettyRemotingAbstract;
import org.apache.rocketmq.remoting.netty.ResponseFuture;

/**
 * Corrects a race in the official client, for tests of the brokers under load.
 *
 * <p>The client fails and repeats the requests on a lost connection only if its table still has that
 * connection. If another sending thread replaces it first, those requests time out. This class then
 * calls the client's own method for them, and prints a line "forgotten".
 */
final class ForgottenRequests {
    private static final int PERIOD_MS = 300;

    private ForgottenRequests() {
    }

    /** Runs until the step is over. */
    static void watch(Step step, DefaultMQProducer producer) {
        Object client = producer.getDefaultMQProducerImpl().getmQClientFactory()
            .getMQClientAPIImpl().getRemotingClient();
        try {
            Field table = NettyRemotingAbstract.class.getDeclaredField("responseTable");
            Method fail = NettyRemotingAbstract.class.getDeclaredMethod("failFast", Channel.class);
            table.setAccessible(true);
            fail.setAccessible(true);
            Set<Channel> before = new HashSet<>();
            while (step.over.getCount() > 0) {
                Set<Channel> closed = closedChannels((Map<?, ?>) table.get(client));
                for (Channel channel : closed) {
                    // The client has had a whole period to fail the requests itself.
                    if (before.contains(channel)) {
                        Report.event("forgotten", step.label);
                        fail.invoke(client, channel);
                    }
                }
                before = closed;
                Loop.pause(PERIOD_MS);
            }
        } catch (ReflectiveOperationException e) {
            Report.event("error", step.label, "error", e.toString());
        }
    }

    private static Set<Channel> closedChannels(Map<?, ?> requests)
        throws IllegalAccessException {
        Set<Channel> closed = new HashSet<>();
        // The name of the field differs between the versions.
        for (Field field : ResponseFuture.class.getDeclaredFields()) {
            if (field.getType() == Channel.class) {
                field.setAccessible(true);
                for (Object request : requests.values()) {
                    closed.add((Channel) field.get(request));
                }
            }
        }
        closed.removeIf(Channel::isOpen);
        return closed;
    }
}
