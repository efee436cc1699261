# A killed gRPC consumer stays a member for 90 s. A member that pulls must get its messages sooner.
start single
topic T1
group g2 topics=T1 start=latest
send T1 via=batch count=300
send T1 via=many count=100 seconds=8
join m5 group=g2 kind=grpc
crash m5
