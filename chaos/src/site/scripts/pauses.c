/* Preloaded into the nodes of a site. Flushes and name lookups wait while `pause` of node.sh says so. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <sys/syscall.h>
#include <unistd.h>

static void wait_while(const char *path)
{
    while (access(path, F_OK) == 0)
        usleep(50000);
}

static int flush(long call, int descriptor)
{
    wait_while("/run/host/paused-disk");
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return flush(SYS_fsync, descriptor); }
int fdatasync(int descriptor) { return flush(SYS_fdatasync, descriptor); }

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found)
{
    wait_while("/run/host/paused-names");
    return ((typeof(&getaddrinfo))dlsym(RTLD_NEXT, "getaddrinfo"))(name, service, hints, found);
}
