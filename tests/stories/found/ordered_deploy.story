# An ordered Consumer with a backlog repeated its finished messages at each hand-over.
start dledger
topic T
group g topics=T order=queue
join m1 group=g kind=Consumer handler=failing
send T count=400 keyed=True seconds=4
join m2 group=g kind=Consumer handler=failing
deploy g
