# With 0.9.0, the workers of g4 repeated a finished message after the second peek.
start dledger
topic T1 queues=1
group g2 topics=T1
group g3 topics=T1 tags=a order=key start=latest
group g4 topics=T1 tags=a||b order=key
group g5 topics=T1 default=True order=key via=admin
reset g5 via=clone
reset g2 via=clone
send T1 keys=1 via=many count=16 tag=b equal=True seconds=3
peek g4
send T1 keys=1 via=at count=1
send T1 via=blocking count=16 seconds=3
join m11 group=g4 kind=PullConsumer handler=idle
join m13 group=g5 kind=Consumer handler=slow process=True
join m14 group=g2 kind=java handler=slow
join m15 group=g3 kind=Consumer handler=slow
join m16 group=g4 kind=SimpleConsumer handler=slow
send T1 via=blocking count=16 keyed=True equal=True seconds=3
ask all
send T1 keys=1 count=16 tag=c keyed=True equal=True seconds=3
crash m13
send T1 count=16 keyed=True seconds=9
pause all seconds=6
send T1 keys=1 via=many count=16 keyed=True seconds=3
stop m11
stop m14
stop m15
stop m16
meet all
send T1 via=grpc count=16 seconds=4
kill leader seconds=1
send T1 keys=1 count=16 seconds=3
peek g4
send T1 via=blocking count=16 keyed=True seconds=3
open g3
reset g3 start=latest via=mqadmin
send T1 fate=bad keys=1 via=transaction count=40 tag=b
send T1 count=16 seconds=3
join m37 group=g3 kind=Consumer threads=True
join m39 group=g4 kind=SimpleConsumer handler=failing concurrency=1
join m40 group=g2 kind=PullConsumer handler=slow
join m41 group=g5 kind=PullConsumer handler=slow
send T1 via=delay count=16 tag=b seconds=9
pause all seconds=6
send T1 fate=bad via=batch count=100 tag=b
