# 0.5.0 refused to close a lite topic at all its broker groups, although no name moves.
start two-groups
topic T lite=True
send T keyed=True
close T
