# Old members skipped the topic and the tags that a deploy added.
start dledger
topic T1
topic T2
group g1 topics=T1 start=latest
group g2 topics=T2 tags=a start=latest
join m1 group=g1 kind=Consumer
join m2 group=g1 kind=Consumer
join m3 group=g2 kind=grpc
send T2 count=200 tag=b seconds=20
deploy g1 topics=T2 seconds=2
deploy g2 tags=b seconds=4
