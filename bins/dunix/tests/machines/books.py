"""Appends, creates and renames in a new folder until some time after its input has ended. Checks its books, and prints the calls that have failed."""
import errno, itertools, os, select, sys

def succeeds(call, *arguments):
    try:
        call(*arguments)
        return True
    except OSError as error:
        assert error.errno == errno.EIO, error
        print(call.__name__)
        return False

def work():
    for _ in range(10):
        for log, book in logs.values():
            record = b'%08d\n' % next(numbers)
            book[record] = succeeds(os.write, log, record)
    name = str(next(numbers))
    os.close(os.open(name + '.new', os.O_WRONLY | os.O_CREAT))
    renamed[name] = succeeds(os.rename, name + '.new', name)
    succeeds(os.fsync, logs['a'][0])

os.mkdir(sys.argv[1]), os.chdir(sys.argv[1])
print('begins', flush=True)
logs = {name: (os.open(name, os.O_WRONLY | os.O_CREAT | os.O_APPEND), {}) for name in 'ab'}
numbers, renamed = itertools.count(), {}
while not select.select([0], [], [], 0)[0]: work()
for _ in range(3): work()

for name, (_, book) in logs.items():
    found = open(name, 'rb').readlines()
    assert found == [record for record, is_sure in book.items() if is_sure or record in found], name
found = sorted(os.listdir())
assert found == sorted([*logs, *(name if is_sure or name in found else name + '.new' for name, is_sure in renamed.items())]), found
