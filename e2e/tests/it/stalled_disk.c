// A library for LD_PRELOAD. While the file STALL_FLAG exists, no sync returns, and no write to a
// file other than the standard streams.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <sys/stat.h>
#include <unistd.h>

static void stall(int fd) {
    struct stat found;
    if (fd > 2 && fstat(fd, &found) == 0 && (S_ISREG(found.st_mode) || S_ISDIR(found.st_mode))) {
        while (access(STALL_FLAG, F_OK) == 0) {
            usleep(50000);
        }
    }
}

#define STALLED(name, ...) (stall(fd), ((__typeof__(&name))dlsym(RTLD_NEXT, #name))(__VA_ARGS__))

int fsync(int fd) { return STALLED(fsync, fd); }
int fdatasync(int fd) { return STALLED(fdatasync, fd); }
ssize_t write(int fd, const void *data, size_t size) { return STALLED(write, fd, data, size); }
