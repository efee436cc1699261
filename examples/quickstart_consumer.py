"""Print the messages of TopicTest as they arrive, until Ctrl-C.

The name server is that of NAMESRV_ADDR, else localhost:9876.
"""

import argparse
import asyncio
import os
import sys

from ledgermq import ClientError, Consumer, MessageExt


def describe(message: MessageExt) -> str:
    """Format a message in one line, as RocketMQ's quickstart does."""
    text = (
        f"MessageExt [brokerName={message.broker_name}, queueId={message.queue_id},"
        f" storeSize={message.store_size}, queueOffset={message.queue_offset},"
        f" bornTimestamp={message.born_timestamp_ms}, bornHost={message.born_host},"
        f" storeTimestamp={message.store_timestamp_ms}, storeHost={message.store_host},"
        f" msgId={message.msg_id}, offsetMsgId={message.offset_msg_id},"
        f" commitLogOffset={message.physical_offset}, reconsumeTimes={message.reconsume_times},"
        f" topic={message.topic}, tags={message.tag}, keys={' '.join(message.keys)},"
        f" body={message.body.decode(errors='replace')}]"
    )
    # Escape newlines and terminal control characters in other programs' messages.
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)


async def run(count: int | None) -> None:
    """Print `count` messages, or all until cancelled."""
    seen = 0
    group = "please_rename_unique_group_name_4"
    async with Consumer(group, {"TopicTest": "*"}) as consumer:
        print("Consumer Started.", flush=True)
        async for message in consumer:
            print(f"Receive New Messages: [{describe(message)}]", flush=True)
            seen += 1
            if seen == count:
                break


def main() -> int:
    """Run; returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--count", type=int, help="stop after this number of messages")
    try:
        asyncio.run(run(parser.parse_args().count))
    except ClientError as e:
        print(e, file=sys.stderr)
        return 1
    except BrokenPipeError:  # the reader has ended, as in `| head`
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
