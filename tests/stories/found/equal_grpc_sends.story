# Containers of a pod have equal message ids, and 0.5.0 dropped their equal sends.
start single
topic T
send T via=grpc count=40 producers=3 equal=True
