"""One class for each message of messaging.proto, built from its descriptor set; pb.pyi types them.

The modules that protoc generates use the global descriptor pool, and need a runtime at least as new
as that protoc. A private pool works with any runtime, and beside an official gRPC client.
"""

from pathlib import Path

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

(_file,) = descriptor_pb2.FileDescriptorSet.FromString(
    Path(__file__).with_name("messaging.binpb").read_bytes()
).file
_pool = descriptor_pool.DescriptorPool()
_pool.Add(_file)
DESCRIPTOR = _pool.FindFileByName(_file.name)
globals().update(
    (name, message_factory.GetMessageClass(descriptor))
    for name, descriptor in DESCRIPTOR.message_types_by_name.items()
)
