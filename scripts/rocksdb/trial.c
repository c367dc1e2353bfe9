/* Opens a database with the archive under test, writes a value, and reads it back. */
#include <stddef.h>
#include <stdlib.h>

void *rocksdb_options_create(void);
void rocksdb_options_set_create_if_missing(void *, unsigned char);
void *rocksdb_open(const void *, const char *, char **);
void *rocksdb_writeoptions_create(void);
void rocksdb_put(void *, const void *, const char *, size_t, const char *, size_t, char **);
void *rocksdb_readoptions_create(void);
char *rocksdb_get(void *, const void *, const char *, size_t, size_t *, char **);
void rocksdb_close(void *);

int main(int count, char **arguments) {
    char *error = NULL;
    size_t length = 0;
    void *options = rocksdb_options_create();
    rocksdb_options_set_create_if_missing(options, 1);
    void *database = rocksdb_open(options, arguments[count - 1], &error);
    if (error) return 1;
    rocksdb_put(database, rocksdb_writeoptions_create(), "key", 3, "value", 5, &error);
    if (error) return 2;
    free(rocksdb_get(database, rocksdb_readoptions_create(), "key", 3, &length, &error));
    rocksdb_close(database);
    return error || length != 5;
}
