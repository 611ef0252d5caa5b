/* Preloaded into the nodes of a chaos run. While the file named by SLOW_FSYNC_FILE exists, fsync and fdatasync first wait for as
 * many milliseconds as it says. Each wait appends a dot to the file, so that the harness sees the fault take effect. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int delayed(long call, int descriptor)
{
    const char *path = getenv("SLOW_FSYNC_FILE");
    int file = path ? open(path, O_RDWR | O_APPEND | O_CLOEXEC) : -1;
    if (file >= 0) {
        char text[16] = {0};
        if (read(file, text, sizeof text - 1) > 0 && write(file, ".", 1) == 1)
            for (int left = atoi(text); left > 0; left -= 50) /* in pieces, so that the wait goes on after a SIGSTOP */
                usleep(1000 * (left < 50 ? left : 50));
        close(file);
    }
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return delayed(SYS_fsync, descriptor); }
int fdatasync(int descriptor) { return delayed(SYS_fdatasync, descriptor); }
