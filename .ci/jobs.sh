# shellcheck shell=bash
# Groups the steps of .ci/run and .ci/soak into the jobs of hosted CI. Both scripts source it after .ci/steps.sh.
#
# A job runs on a machine of its own: first the step `tools`, then its steps, each after the steps that it needs, and last the
# steps in `after_each_job`. Every step must run in some job, unless `not_hosted` names it.
# shellcheck disable=SC2154 # .ci/steps.sh defines the steps.

# GitHub ends a job after six hours. Ten minutes of those are left for preparing the machine and saving the logs.
job_seconds_max=21000
job_names=() after_each_job=() not_hosted=()
declare -A architectures_of steps_of

# job NAME ARCHITECTURES STEP...: defines a job. ARCHITECTURES is `x86_64`, `aarch64` or `both`.
job() {
  job_names+=("$1")
  architectures_of[$1]=${2/#both/x86_64 aarch64} steps_of[$1]=${*:3}
}

# with_needs STEP...: prints the steps and all the steps that they need, one on each line.
with_needs() {
  local name needed
  for name; do
    for needed in ${needs_of[$name]:-}; do with_needs "$needed"; done
    echo "$name"
  done
}

# steps_in JOB: prints every step that the job runs, once and in order.
steps_in() {
  local named
  read -ra named <<<"${steps_of[$1]}"
  with_needs tools "${named[@]}" "${after_each_job[@]}" | awk '!seen[$0]++'
}

# Prints one line for each mistake in the jobs.
job_mistakes() {
  local job name seconds placed=" ${not_hosted[*]} "
  for job in "${job_names[@]}"; do
    [[ ${architectures_of[$job]} =~ ^(x86_64|aarch64|x86_64\ aarch64)$ ]] || echo "job $job must run on x86_64, aarch64 or both"
    seconds=0
    for name in $(steps_in "$job"); do
      [ -n "${limit_of[$name]:-}" ] || echo "job $job names the step $name, which does not exist"
      seconds=$((seconds + ${limit_of[$name]:-0})) placed+="$name "
    done
    ((seconds <= job_seconds_max)) || echo "the time limits of job $job add up to $seconds s, but it may take $job_seconds_max s: split it"
  done
  for name in "${steps[@]}"; do
    [[ $placed == *" $name "* ]] || echo "step $name belongs to no job: add it to a job, or to not_hosted"
  done
}

# Prints the rows of a workflow's matrix as one line of JSON. Fails instead if the jobs have a mistake.
print_jobs() {
  local job architecture mistakes rows=''
  mistakes=$(job_mistakes | sed "s|^|FAIL: $0: |")
  [ -z "$mistakes" ] || { echo "$mistakes" >&2; return 1; }
  for job in "${job_names[@]}"; do
    for architecture in ${architectures_of[$job]}; do rows+=",{\"job\":\"$job\",\"architecture\":\"$architecture\"}"; done
  done
  echo "[${rows#,}]"
}

# run_job NAME: runs the steps of a job one after the other.
run_job() {
  local name
  [[ -n $1 && -n ${steps_of[$1]:-} ]] || { echo "no such job: $1. Jobs: ${job_names[*]}" >&2; exit 2; }
  for name in $(steps_in "$1"); do in_turn "$name"; done
}
