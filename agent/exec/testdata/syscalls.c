// This program prints the system calls that fail with EPERM or ENOSYS. Given the PID of another
// process, the program also duplicates a file descriptor of that process.
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

#define TRY(name, ...) \
	if (syscall(SYS_##name, __VA_ARGS__) < 0 && (errno == EPERM || errno == ENOSYS)) printf(#name " ")

int main(int argc, char **argv) {
	int pid = argc > 1 ? atoi(argv[1]) : getpid();
	TRY(get_mempolicy, 0L, 0L, 0L, 0L, 0L);
	TRY(set_mempolicy, 0L, 0L, 0L);
	TRY(mbind, 0L, 0L, 0L, 0L, 0L, 0L);
	TRY(pidfd_getfd, syscall(SYS_pidfd_open, pid, 0L), 1L, 0L);
	TRY(prlimit64, (long)getpid(), 0L, 0L, 0L);
	TRY(io_uring_setup, 0L, 0L);
	TRY(add_key, 0L, 0L, 0L, 0L, 0L);
	puts("blocked");
	return 0;
}
