"""Scripts: stories of one call at a time, whose results must equal those of the last release.

They need no model, so they can draw any argument. In return, each result must be reproducible:
sends choose their queues, consumers take all that they can get, and handlers fail by the number of
a message.
"""
