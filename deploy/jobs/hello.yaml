# A minimal job with two tasks. Each task prints its rank and the name of its node.
#
#   llmos run deploy/jobs/hello.yaml
name: hello
count: 2
command: echo "hello from rank $RANK of $WORLD_SIZE on $LLMOS_NODE_NAME"
resources: {cpu: 100m, memory: 32Mi}
