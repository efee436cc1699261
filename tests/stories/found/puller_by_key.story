# 0.5.0 rejected the pulls of a PullConsumer in a group by key.
start dledger
topic T
group g topics=T order=key
join m group=g kind=PullConsumer
send T keyed=True
