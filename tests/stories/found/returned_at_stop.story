# A consumer that stops returns its unhandled messages. They must stay in the lag.
start 2m-noslave
topic T1
topic T2 queues=8
group g3 topics=T1,T2
join m11 group=g3 kind=SimpleConsumer
send T2
stop m11
join m16 group=g3 kind=PullConsumer
