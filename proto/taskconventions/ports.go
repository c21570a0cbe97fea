package taskconventions

// PortsAfterRendezvous is the number of ports after MASTER_PORT that llmos assigns to no task while
// other ports are free. SGLang with DP attention listens on ports that follow its --dist-init-addr.
const PortsAfterRendezvous = 16

// NCCLPort is the port on which NCCL's RAS subsystem listens. llmos never assigns it to a task.
const NCCLPort = 28028

// RendezvousPortName is the named port that serves as MASTER_PORT of a service's training roles if
// the service's first role does not train.
const RendezvousPortName = "rendezvous"
