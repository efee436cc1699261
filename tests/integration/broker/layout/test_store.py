"""Edits of one topic's settings and of its layout do not overwrite each other."""

import asyncio

import pytest
from msgspec.structs import replace

from ledgermq.remoting.bodies.layout import TopicLayout
from tests.support.brokers import GROUP, Brokers


@pytest.mark.parametrize("step", [1, -1], ids=["settings first", "layout first"])
async def test_new_settings_and_a_first_layout_at_the_same_time(tmp_path, step):
    async with Brokers(tmp_path) as group:
        await group.create_topic("T")
        leader = await group.leader()
        stored, layout = leader.requests.layouts.stored, TopicLayout(queues={GROUP: 4})
        settings = replace(leader.metadata.topics["T"], attributes={"reserve.time": "150"})
        edits = [
            stored.put_settings(settings, leader.node.put_topic, {}),
            stored.edit_topic("T", lambda topic: replace(topic, stored_layout=layout)),
        ]
        await asyncio.gather(*edits[::step])
        topic = leader.metadata.topics["T"]
        assert (topic.reserve_hours, topic.layout) == (150, layout)
