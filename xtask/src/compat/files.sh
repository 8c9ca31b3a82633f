# Exercisers of file systems, which check what they read, as cases.sh runs them. $FSX is that program.

# Three at once, so that some run on other nodes than the files'. Arguments: how often what is done, beside reads, writes and cuts.
exercise() {
    printf '%s\n' 'flen = 1048576' "nosizechecks = ${BLIND:-false}" '[weights]' "$@" > fsx.toml
    seq 3 | xargs -P 3 -I SEED "$FSX" -f fsx.toml -N 5000 -S SEED file-SEED
}

case_fsx_plain() {
    BLIND=true exercise 'mapread = 0' 'mapwrite = 0' 'truncate = 1' 'close_open = 0.2'
}

case_fsx_read_by_mappings() {
    exercise 'mapwrite = 0' 'truncate = 1' 'sendfile = 1' 'posix_fadvise = 1'
}

case_fsx_mapped() {
    exercise 'close_open = 1' 'invalidate = 1' 'fsync = 0.1'
}

case_fsx_holes() {
    exercise 'mapwrite = 0' 'posix_fallocate = 2' 'punch_hole = 2' 'copy_file_range = 2'
}

case_dbench() {
    mkdir 1 2 3 && seq 3 | xargs -P 3 -I AT dbench --directory=AT --timelimit=5 2 > said
    ! grep -i 'error\|failed\|wrong' said | grep -v 'barrier semaphore' && [ "$(grep -c ^Throughput said)" = 3 ]
}

# Three programs, each of which writes a part of its own. Another three read all of it again. Arguments: options for all.
written_and_verified() {
    for phase in --do_verify=1 --verify_only; do
        printf '%s\n' 0 8m 16m | xargs -P 3 -I PART fio --name=PART --offset=PART --size=8m --rw=randwrite --thread \
            --verify=crc32c --verify_fatal=1 --minimal $phase "$@" || return
    done
}

case_fio_own_files() {
    written_and_verified --bsrange=512-64k --verify_backlog=64
}

case_fio_one_file() {
    truncate -s 24m one && written_and_verified --bs=16k --filename=one
}

case_fio_direct() {
    written_and_verified --bs=16k --direct=1 --ioengine=posixaio --iodepth=8
}

case_fio_mapped() {
    written_and_verified --bs=16k --ioengine=mmap
}
