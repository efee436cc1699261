# A reset that should only go back skipped the messages of queues that no worker had reached.
start two-groups
topic T1 queues=8
group g3 topics=T1 default=True via=admin
send T1 via=many count=100 producers=2 tag=b keyed=True equal=True
send T1 keys=1 via=many count=16 keyed=True
join m14 group=g3 kind=receive handler=idle
stop m14
send T1 via=blocking count=16
rewind g3
join m35 group=g3 kind=Consumer handler=slow batch=10
