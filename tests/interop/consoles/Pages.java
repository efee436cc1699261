import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/**
 * Makes the calls of a web console's pages: {@code Pages <topic> <key> <name server> …}.
 *
 * <p>Each call has a connection of its own. Prints a line for each broker name of the route, with
 * its number of queues, and one for each message with the key, with its state in a consumer group.
 */
public final class Pages {
    private static final long TIMEOUT_MS = 20_000;

    private interface Call<T> {
        T with(DefaultMQAdminExt admin) throws Exception;
    }

    private static <T> T call(String nameServer, Call<T> call) throws Exception {
        var admin = new DefaultMQAdminExt(TIMEOUT_MS);
        admin.setNamesrvAddr(nameServer);
        admin.setInstanceName("page" + System.nanoTime());
        admin.start();
        try {
            return call.with(admin);
        } finally {
            admin.shutdown();
        }
    }

    private static void show(String topic, String key, String at) throws Exception {
        for (var broker : call(at, admin -> admin.examineTopicRouteInfo(topic)).getBrokerDatas()) {
            var table = call(at, DefaultMQAdminExt::examineBrokerClusterInfo).getBrokerAddrTable();
            var address = table.get(broker.getBrokerName()).selectBrokerAddr();
            var topics = call(at, admin -> admin.getAllTopicConfig(address, TIMEOUT_MS));
            int queues = topics.getTopicConfigTable().get(topic).getWriteQueueNums();
            System.out.println("= " + at + " " + broker.getBrokerName() + " " + queues);
        }
        var found = call(at, admin -> admin.queryMessage(topic, key, 9, 0, Long.MAX_VALUE));
        for (var message : found.getMessageList()) {
            for (var track : call(at, admin -> admin.messageTrackDetail(message))) {
                System.out.println("= " + at + " " + track.getConsumerGroup() + " " + track.getTrackType());
            }
        }
    }

    public static void main(String[] args) {
        try {
            for (int i = 2; i < args.length; i++) {
                show(args[0], args[1], args[i]);
            }
        } catch (Exception e) {
            e.printStackTrace();
            System.exit(1);
        }
        System.exit(0);
    }
}
