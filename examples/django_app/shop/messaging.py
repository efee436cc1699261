"""The message's body, and the outbox."""

from pydantic import BaseModel, Field

from ledgermq import sync
from ledgermq.otel import OpenTelemetry


class OrderBody(BaseModel):
    """The body of the HTTP request and of the message."""

    id: int = Field(ge=0, lt=2**63)
    item: str = Field(pattern=r"^[\w -]{1,100}$")
    quantity: int = Field(gt=0, lt=2**31)


outbox = sync.Outbox(serializer=OrderBody.model_dump_json, hooks=[OpenTelemetry()])
