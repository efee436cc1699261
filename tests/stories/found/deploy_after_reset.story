# A hand-over within a second of a reset repeated a finished message.
start single
topic T1
topic T2 queues=1
group g3 topics=T1 order=queue start=latest
send T1 via=many count=1 producers=2 keyed=True
resize T1 queues=10
send T2 via=many keyed=True
join m10 group=g3 kind=loop handler=slow
replay g3
send T1 via=many tag=b keyed=True
send T2 count=40 producers=2 tag=b keyed=True seconds=3
deploy g3 topics=T2
join m15 group=g3 kind=Consumer handler=slow threads=True
send T2 via=batch count=40 keyed=True
