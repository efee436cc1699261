"""The topic of a load whose machine has lost its power."""

from ledgermq import sync
from ledgermq.local import Cluster, on_free_ports
from ledgermq.tooling.load import own_topic, remove_left_topics


def test_only_the_topics_and_groups_with_this_prefix_are_removed(tmp_path):
    with Cluster(on_free_ports(tmp_path, "single")) as cluster:
        address = cluster.settings.name_server
        with (
            sync.Admin(address) as admin,
            own_topic(address, "ledgermq-drill", None) as running,
            own_topic(address, "ledgermq-drill-apply", None) as left,
        ):
            admin.create_topic("ledgermq-drill-apply-notes")
            remove_left_topics(address, "ledgermq-drill-apply", None)
            topics = {topic for topic in admin.topics() if topic.startswith("ledgermq-")}
            assert topics == {running.topic, "ledgermq-drill-apply-notes"}
            assert {running.consumer_group, left.consumer_group} & {*admin.groups()} == {
                running.consumer_group
            }
