/* Preloaded into a server, to play a machine that refuses something.
 *
 * REFUSED_THREAD=N  The start of thread N fails, and so does every start in the next 300 ms. The first failure creates
 *                   the file REFUSAL_MARKER.
 * WITHOUT_IPV6      No socket for IPv6 can be made, as under the kernel's `ipv6.disable=1`.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

static atomic_long starts;
static atomic_llong refused_until;

static long long milliseconds(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
}

int pthread_create(pthread_t *thread, const pthread_attr_t *options, void *(*work)(void *), void *argument) {
    const char *refused = getenv("REFUSED_THREAD");
    if (refused && starts++ == atol(refused)) {
        refused_until = milliseconds() + 300;
        close(creat(getenv("REFUSAL_MARKER"), 0600));
        return EAGAIN;
    }
    if (milliseconds() < refused_until) {
        return EAGAIN;
    }

    __typeof__(&pthread_create) real = dlsym(RTLD_NEXT, "pthread_create");
    return real(thread, options, work, argument);
}

int socket(int family, int type, int protocol) {
    if (family == AF_INET6 && getenv("WITHOUT_IPV6")) {
        errno = EAFNOSUPPORT;
        return -1;
    }

    int (*real)(int, int, int) = dlsym(RTLD_NEXT, "socket");
    return real(family, type, protocol);
}
