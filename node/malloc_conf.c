#include <malloc.h>

/* jemalloc's options. `PROXYSQL MEMPROFILE START` can only wake a profiler that jemalloc has had from its start. */
const char *_rjem_malloc_conf = "prof:true,prof_active:false";

#ifdef M_ARENA_MAX
/* SQLite allocates from glibc, whose arena for each thread keeps what was freed in it. One arena is smaller, and no slower:
 * SQLite holds a global lock around each allocation anyway. */
__attribute__((constructor)) static void use_one_arena(void) {
    mallopt(M_ARENA_MAX, 1);
}
#endif
