# Only a topic's first worker got the waiting messages.
start dledger
topic T
group g1 topics=T default=True
group g2 topics=T default=True
group g3 topics=T default=True order=key
group g4 topics=T default=True start=latest
send T
open g4
join m1 group=g1 kind=Consumer
join m2 group=g2 kind=PullConsumer
join m3 group=g3 kind=SimpleConsumer
send T
join m4 group=g4 kind=SimpleConsumer
