"""What users may do with a message: send it again, or give it to a consumer."""

from ledgermq.client.admin.connections import connected_consumers
from ledgermq.client.admin.dead_letters import DeadLetter, copy_of
from ledgermq.client.admin.groups import groups_of
from ledgermq.client.admin.messages import Place, consume_directly, message_at, place_of
from ledgermq.client.admin.session_sends import send
from ledgermq.client.errors import AdminError
from ledgermq.dashboard.acting import require_group
from ledgermq.dashboard.routes import Ask, Done, action
from ledgermq.dashboard.view import Field, Form, hidden
from ledgermq.remoting.message import MessageExt
from ledgermq.remoting.names import DLQ_PREFIX


def place_in(ask: Ask) -> Place:
    """Return the place that a link or a form names."""
    return Place(
        ask.value("topic"), ask.value("broker"), ask.number("queue", 0), ask.number("offset", 0)
    )


async def message_forms(ask: Ask, message: MessageExt) -> list[Form]:
    """Return the buttons of a message."""
    t, of = ask.t, hidden(**place_of(message)._asdict())
    if message.topic.startswith(DLQ_PREFIX):
        return [Form(t("deliver_again"), "/message/deliver", of, t("deliver_hint"))]
    forms = [Form(t("send_again"), "/message/send", of, t("send_again_hint"))]
    consumers: dict[str, str] = {}
    for group in await groups_of(ask.session, message.topic):
        if members := await connected_consumers(ask.session, group):
            consumers |= {
                f"{group} {client.client_id}": f"{group}: {client.client_id}"
                for client in members.connection_set
            }
    if consumers:
        field = Field("consumer", t("member"), kind="choice", choices=consumers)
        forms.append(Form(t("consume"), "/message/consume", [*of, field], t("consume_hint")))
    return forms


@action("/message/send")
async def send_again(ask: Ask) -> Done:
    """Send a copy to all consumers of the topic."""
    message = await message_at(ask.session, place_in(ask))
    sent = await send(ask.session, copy_of(message, message.topic))
    return Done(ask.t("message_sent", id=sent.msg_id))


@action("/message/deliver")
async def deliver_again(ask: Ask) -> Done:
    """Give a dead letter back to its consumer group."""
    letter = DeadLetter(await message_at(ask.session, place_in(ask)))
    await require_group(ask, letter.group)
    [msg_id] = await ask.admin.redeliver(letter)
    return Done(ask.t("message_sent", id=msg_id))


@action("/message/consume")
async def consume(ask: Ask) -> Done:
    """Let one consumer process the message, and show what it answers."""
    message = await message_at(ask.session, place_in(ask))
    group, _, client = ask.value("consumer").partition(" ")
    leader = (await ask.session.leaders())[message.broker_name]
    result = await consume_directly(ask.session, leader, group, client, message.offset_msg_id)
    if result.consume_result != "CR_SUCCESS":
        raise AdminError(
            f"{client} answered {result.consume_result}: {result.remark or 'no reason given'}",
            "See its log",
        )
    return Done(ask.t("was_consumed", client=client, time=result.spent_time_mills))
