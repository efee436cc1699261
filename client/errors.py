"""Errors of producers and consumers; each message names the cause and the next step. No I/O."""

import re
import shlex

from ledgermq.base.errors import CallerError, LedgerMQError, PeerError
from ledgermq.remoting.response_codes import ResponseCode

RELAY_ADVICE = (
    "Behind NAT or a tunnel, use a relay (mqproxy --remoting-port) as the name server, and forward"
    " its port of each broker group"
)


class ClientError(LedgerMQError):
    """Base class of the client's errors.

    Example:
        try:
            await producer.send("Orders", "order 1")
        except ClientError as error:
            print(error.problem, error.next_step, error.maybe_stored)

    Attributes:
        problem: the cause, with the address or name concerned.
        next_step: what the user can do, as a sentence.
        maybe_stored: True when the message, or one of its copies, may have been stored although
            the call failed. Sending it again may then store it twice.
    """

    def __init__(self, what: str, next_step: str, *, maybe_stored: bool = False) -> None:
        super().__init__(f"{what.removesuffix('.')}. {next_step}")
        self.problem = what
        self.next_step = next_step
        self.maybe_stored = maybe_stored


class NameServerUnreachable(ClientError):
    """No name server answered.

    Example:
        except NameServerUnreachable:
            sys.exit("start a name server, or set NAMESRV_ADDR")

    Attributes:
        is_refused: a server has rejected the request, so a retry will not help.
    """

    def __init__(self, reasons: str, source: str, *, is_refused: bool = False) -> None:
        super().__init__(
            f"no name server answered: {reasons} (address from {source})",
            "Start a cluster with `ledgermq start`, or set nameserver= or NAMESRV_ADDR to a"
            " running name server",
        )
        self.is_refused = is_refused


class TopicNotFound(ClientError):
    """The topic has no route, and the brokers do not create it automatically.

    Example:
        except TopicNotFound as error:
            await admin.create_topic(error.topic)
    """

    def __init__(self, topic: str, detail: str, next_step: str = "") -> None:
        super().__init__(
            f"topic {topic} not found: {detail}",
            next_step
            or f"Create it: mqadmin updateTopic -n NAMESERVER -c CLUSTER -t {topic};"
            " or set autoCreateTopicEnable=true on the brokers",
        )
        self.topic = topic


class AdminError(ClientError, CallerError):
    """A name server or broker did not do what `Admin` or mqadmin asked for.

    Example:
        except AdminError as error:
            print(error.problem, error.next_step)
    """


class NoLeader(ClientError):
    """No broker group of the topic has a reachable leader.

    Example:
        except NoLeader:
            return Response("try again in a minute", status_code=503)
    """

    def __init__(
        self, topic: str, waited_ms: int, detail: str, *, nameserver: str, next_step: str = ""
    ) -> None:
        option = f"-n {shlex.quote(nameserver)}"
        super().__init__(
            f"no leader for topic {topic} within {waited_ms} ms: {detail}",
            next_step
            or f"See which brokers run: mqadmin clusterList {option};"
            " a group needs a majority of its nodes to have a leader (BID 0), and their disks must"
            " not be full. If a leader runs, this machine may not reach its address (brokerIP1):"
            f" run mqadmin doctor {option} here. {RELAY_ADVICE}",
        )
        self.topic = topic


class SendTimeout(ClientError):
    """The send was not confirmed in time; look at `maybe_stored` before repeating it.

    Example:
        except SendTimeout as error:
            if not error.maybe_stored:
                await producer.send("Orders", "order 1")
    """

    def __init__(
        self, topic: str, timeout_ms: int, detail: str, *, maybe_stored: bool, way_out: str = ""
    ) -> None:
        outcome = "it may have been stored" if maybe_stored else "it was not stored"
        again = "Send it again" + " if consumers tolerate duplicates" * maybe_stored
        super().__init__(
            f"send to topic {topic} was not confirmed within {timeout_ms} ms, {outcome}: {detail}",
            way_out or f"{again}, or raise timeout=",
            maybe_stored=maybe_stored,
        )
        self.topic = topic


class NoReply(ClientError):
    """A request message was stored, but no reply to it came in time.

    Example:
        except NoReply:
            price = None
    """

    def __init__(self, topic: str, timeout_ms: int) -> None:
        super().__init__(
            f"no reply to the request in topic {topic} within {timeout_ms} ms",
            "Check that a consumer of the topic runs and replies, or raise timeout=",
            maybe_stored=True,
        )
        self.topic = topic


class SendManyFailed(ClientError):
    """Some messages of one `send_many` were not confirmed.

    Example:
        except SendManyFailed as error:
            failed = [body for body, r in zip(bodies, error.results) if isinstance(r, ClientError)]

    Attributes:
        results: one entry per message, in order: its SendResult or its error.
    """

    def __init__(self, results: list[object]) -> None:
        errors = [r for r in results if isinstance(r, Exception)]
        first, way_out = split_way_out(str(errors[0]))
        super().__init__(
            f"{len(errors)} of {len(results)} messages were not confirmed, first: {first}",
            "See .results for the outcome of each message, in order" + (way_out and f". {way_out}"),
            maybe_stored=any(getattr(e, "maybe_stored", False) for e in errors),
        )
        self.results = results


class BrokerRefused(ClientError):
    """A broker or name server refused the request.

    Example:
        except BrokerRefused as error:
            print(error.address, error.code, error.remark)

    Attributes:
        code: the response code.
        remark: the server's text.
        address: "host:port" of the server.
    """

    def __init__(
        self, address: str, code: int, remark: str | None, *, maybe_stored: bool = False
    ) -> None:
        self.code = code
        self.remark = remark or "no reason given"
        self.address = address
        cause, way_out = split_way_out(self.remark)
        super().__init__(
            f"{address} refused: CODE: {code}  DESC: {cause}",
            way_out or _next_step(code, self.remark),
            maybe_stored=maybe_stored,
        )


def split_way_out(text: str) -> tuple[str, str]:
    """Return a text without its last sentence, and that sentence, if it names a command.

    An error ends with that sentence, so that the user can copy the command. Without one, the
    result is the whole text and "".
    """
    cause, _, last = text.rpartition(". ")
    return (cause, last) if cause and "mqadmin " in last else (text, "")


# For a code with many causes, and for a remark that names a command in another place.
_AS_THE_REASON_SAYS = "Correct that, then try again"
# The remarks about a closed topic or consumer group, which name no next step.
_CLOSED = re.compile(
    r"the topic\[|no broker takes|subscription group no permission|the consumer group \S+ may not"
)
_REFUSAL_STEPS = {
    2: "The broker is busy or not the leader: send slower, or check mqadmin clusterList",
    13: "The broker refuses this message: correct it as the reason says, then send it again",
    14: "The broker is stopping, full or not the leader: check its disk and mqadmin clusterList",
    16: _AS_THE_REASON_SAYS,
    17: "Create the topic: mqadmin updateTopic",
    23: 'Write the subscription as "*" or "TagA || TagB", or correct the filter',
    26: "Create the group: mqadmin updateSubGroup; or correct its name",
    29: _AS_THE_REASON_SAYS,
}
# The same for NO_PERMISSION errors whose remark starts with this text.
_DENIAL_STEPS = {
    "AclException: No accessKey": "Pass access_key= and secret_key=, or name a file with them in"
    " LEDGERMQ_KEY_FILE or LEDGERMQ_PROFILE",
    "AclException: No acl config": "Check the access key, or create the account: mqadmin"
    " updateAclConfig",
    "AclException: Check signature": "Use the secret key that the server has for this account",
    "AclException": "Use another account, or give this one the permission: mqadmin updateAclConfig",
    "username cannot": "Pass access_key= and secret_key=, or name a file with them in"
    " LEDGERMQ_KEY_FILE or LEDGERMQ_PROFILE",
    "check signature": "Use the password that the broker has for this user as the secret key",
    "User:": "Check the user and its rules: mqadmin getUser, mqadmin getAcl",
    "only TLS": "See docs/security.md",
    "a certificate of the client": "See docs/security.md",
    "without aclEnable": "See docs/security.md",
}


def _next_step(code: int, remark: str) -> str:
    if code == ResponseCode.NO_PERMISSION:
        if _CLOSED.match(remark):
            return "Open the topic or group: mqadmin updateTopic -p, updateSubGroup -s"
        for begin, step in _DENIAL_STEPS.items():
            if remark.startswith(begin):
                return step
    if "mqadmin " in remark:
        return _AS_THE_REASON_SAYS
    return _REFUSAL_STEPS.get(code, "See the server's log for details")


class RequestFailed(ClientError):
    """A request other than a send got no reply: the connection failed or the timeout expired.

    Example:
        except RequestFailed as error:
            print("no answer from", error.address)
    """

    def __init__(self, what: str, address: str, cause: Exception) -> None:
        super().__init__(
            f"{what} at {address} failed: {cause}", "Check that the broker runs, then try again"
        )
        self.address = address


class ClientClosed(ClientError, CallerError):
    """The producer or consumer is closed or was not started.

    Example:
        async with Producer("shop") as producer:  # open as long as the program sends
            await producer.send("Orders", "order 1")
    """


class WrongLoop(ClientError, CallerError):
    """The producer or consumer is used in another event loop than the one it was started in.

    `Consumer.serve` also raises it outside of the main thread.

    Example:
        async def main():  # one event loop for the client and all its calls
            async with Producer("shop") as producer:
                await producer.send("Orders", "order 1")

        asyncio.run(main())
    """


class ForkedClient(ClientError, CallerError):
    """The process was forked after the start; parent and child cannot share the sockets.

    Example:
        def post_fork():  # each worker process has a producer of its own
            producer.start()
    """


class InvalidArgument(ClientError, CallerError):
    """An argument that servers would refuse; nothing was sent for it.

    When `send_many` reads an iterator, earlier messages may have been stored (`maybe_stored`).

    Example:
        except InvalidArgument as error:
            return Response(str(error), status_code=400)
    """


class WrongType(InvalidArgument, TypeError):
    """An argument has a type that cannot be sent.

    Example:
        await producer.send("Orders", json.dumps({"id": 1}))  # not the dict itself
    """


class MissingLibrary(ClientError):
    """A body is compressed, and this Python lacks the library, usually lz4.

    A handler or a loop does not get such a message: its delivery fails with this error. After
    `receive`, `poll` and `read`, its `body` and `value` raise the error.

    Example:
        except MissingLibrary as error:
            sys.exit(error.next_step)
    """


class BackgroundFailure(ClientError):
    """A background job of the client failed; `__cause__` is the original exception.

    Example:
        except BackgroundFailure as error:
            log.exception("the consumer ended", exc_info=error.__cause__)
    """

    def __init__(self, job: str, cause: BaseException) -> None:
        super().__init__(
            f"background job '{job}' failed: {type(cause).__name__}: {cause}",
            "Close this client and start a new one; the log holds the traceback",
        )


def response_code(error: ClientError) -> int | None:
    """Return the response code with which a server has caused an error, if one has."""
    refusal = error if isinstance(error, BrokerRefused) else error.__cause__
    return refusal.code if isinstance(refusal, BrokerRefused | PeerError) else None
