# An idle PullConsumer took the queues of the workers.
start dledger
topic T
group g topics=T
join m1 group=g kind=PullConsumer handler=idle
join m2 group=g kind=SimpleConsumer
send T
