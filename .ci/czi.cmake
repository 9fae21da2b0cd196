# Lets pylibCZIrw, which has no wheel for our Python, compile against Debian's libzstd-dev and libeigen3-dev.
# By itself, its build downloads their sources, and those of curl, which only reads files from servers.
set(LIBCZI_BUILD_PREFER_EXTERNALPACKAGE_ZSTD ON CACHE BOOL "" FORCE)
set(LIBCZI_BUILD_PREFER_EXTERNALPACKAGE_EIGEN3 ON CACHE BOOL "" FORCE)
set(LIBCZI_BUILD_CURL_BASED_STREAM OFF CACHE BOOL "" FORCE)

# The tests read small files, so a quick build matters more than quick code.
set(CMAKE_CXX_FLAGS_RELEASE "-O0 -DNDEBUG" CACHE STRING "" FORCE)
set(CMAKE_C_FLAGS_RELEASE "-O0 -DNDEBUG" CACHE STRING "" FORCE)
set(CMAKE_INTERPROCEDURAL_OPTIMIZATION OFF)

# The build takes Debian's static zstd, whose code fits into a module only if its symbols are bound there.
set(CMAKE_MODULE_LINKER_FLAGS "-Wl,-Bsymbolic" CACHE STRING "" FORCE)
