"""The blocking `Admin`."""

from ledgermq.client.admin import admin

from .blocking import BlockingClient, blocking, constructor_of


class Admin(BlockingClient[admin.Admin]):
    """The blocking twin of `ledgermq.Admin`, with the same arguments.

    Example:
        with sync.Admin() as admin:
            admin.create_topic("Orders", queues=16)
            print(sum(queue.lag for queue in admin.lag("stock")))
    """

    @constructor_of(admin.Admin)
    def __init__(self, client: admin.Admin) -> None:
        super().__init__(client, "sync.Admin")

    topics = blocking(admin.Admin.topics)
    settings = blocking(admin.Admin.settings)
    create_topic = blocking(admin.Admin.create_topic)
    delete_topic = blocking(admin.Admin.delete_topic)
    users = blocking(admin.Admin.users)
    create_user = blocking(admin.Admin.create_user)
    update_user = blocking(admin.Admin.update_user)
    delete_user = blocking(admin.Admin.delete_user)
    rules = blocking(admin.Admin.rules)
    set_rules = blocking(admin.Admin.set_rules)
    delete_rules = blocking(admin.Admin.delete_rules)
    groups = blocking(admin.Admin.groups)
    create_group = blocking(admin.Admin.create_group)
    delete_group = blocking(admin.Admin.delete_group)
    members = blocking(admin.Admin.members)
    lag = blocking(admin.Admin.lag)
    health = blocking(admin.Admin.health)
    health_of_all = blocking(admin.Admin.health_of_all)
    offsets = blocking(admin.Admin.offsets)
    reset = blocking(admin.Admin.reset)
    stuck_keys = blocking(admin.Admin.stuck_keys)
    skip_key = blocking(admin.Admin.skip_key)
    leave_topic = blocking(admin.Admin.leave_topic)
    mark_topic_read = blocking(admin.Admin.mark_topic_read)
    message = blocking(admin.Admin.message)
    dead_letters = blocking(admin.Admin.dead_letters)
    redeliver = blocking(admin.Admin.redeliver)
    replay_dead_letters = blocking(admin.Admin.replay_dead_letters)
