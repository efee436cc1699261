"""Creates the consumer groups that requests name, as `autoCreateSubscriptionGroup` allows."""

from ledgermq.broker.config.fields import BrokerConfig
from ledgermq.broker.log.node import BrokerNode
from ledgermq.broker.state import topics
from ledgermq.remoting.bodies.group import SubscriptionGroupConfig


async def find_or_create(
    node: BrokerNode, config: BrokerConfig, name: str
) -> SubscriptionGroupConfig:
    """The settings of a consumer group; creates the group if it does not exist.

    Raises:
        PeerError: 26, the name is invalid, or automatic creation is disabled.
    """
    found = topics.find_group(node.metadata.groups, name)
    if found is None:
        fresh = topics.new_group(name, config)
        await node.create_group(fresh)
        # An operator may have created the group with other settings meanwhile.
        found = topics.find_group(node.metadata.groups, name) or fresh
    return found
