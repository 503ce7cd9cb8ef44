# Runs its arguments as a guest, saves and kills the job after $HALF seconds, and restarts it. Prints what
# the job has printed in all. $PROGRAMS: the directory of mosexec. Status 77: the job has ended before.
set -m
: > ../out
"$PROGRAMS"/mosexec --embedded 2 --on 2 -- "$@" >> ../out &
job=$!
set +m
sleep "$HALF"
[ -e /proc/$job/fd/1 ] || exit 77
proxy=$(sed -n 's/^TracerPid:.//p' /proc/$job/status)
"$PROGRAMS"/migrate $job checkpoint ../saved --kill
saved=$?
# Without a checkpoint the job runs to its end.
wait $job 2> /dev/null
while [ "${proxy:-0}" != 0 ] && [ -e /proc/$proxy/fd/0 ]; do sleep 0.02; done
[ $saved = 0 ] || exit $saved
"$PROGRAMS"/mosexec --restart ../saved >> ../out
status=$?
cat ../out
exit $status
