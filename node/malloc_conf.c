/* jemalloc's options. `PROXYSQL MEMPROFILE START` can only wake a profiler that jemalloc has had from its start. */
const char *_rjem_malloc_conf = "prof:true,prof_active:false";
