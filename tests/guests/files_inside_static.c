/*
 * The same as a static program.
 * gcc: -static
 */
#define NAME "files_inside_static"
#include "files_inside.c"
