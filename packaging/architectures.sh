# shellcheck shell=bash
# Builds and runs programs for x86_64 and aarch64 on a Debian host of either architecture. `.ci/setup release` installs the tools.
host_architecture=$(uname -m)
# The glibc of RHEL 9 and Amazon Linux 2023. A release must not need a newer one.
# shellcheck disable=SC2034
glibc_max=2.34

# debian_name ARCHITECTURE: the name that Debian and container images use.
debian_name() {
  case $1 in
    x86_64) echo amd64 ;;
    aarch64) echo arm64 ;;
    *) echo "unknown architecture $1: use x86_64 or aarch64" >&2; return 2 ;;
  esac
}

# architecture_of BINARY
architecture_of() {
  case $(LC_ALL=C readelf -h "$1" 2>/dev/null) in
    *X86-64*) echo x86_64 ;;
    *AArch64*) echo aarch64 ;;
    *) echo "$1 is not a Linux program for x86_64 or aarch64" >&2; return 1 ;;
  esac
}

# emulator ARCHITECTURE: the words to put before a program of that architecture. Prints nothing for the host's own.
emulator() {
  [ "$1" != "$host_architecture" ] || return 0
  # If the C library is also installed for that architecture, the cross compiler's loader would load it, and could then hang.
  if [ -e "/lib/$1-linux-gnu/libc.so.6" ]; then echo "qemu-$1"; else echo "qemu-$1 -L /usr/$1-linux-gnu"; fi
}

# compiler_for ARCHITECTURE: a rustc that has the standard library for it, either the one on the PATH or Debian's.
compiler_for() {
  local rustc
  for rustc in "${RUSTC:-rustc}" /usr/bin/rustc; do
    if compgen -G "$("$rustc" --print target-libdir --target "$1-unknown-linux-gnu" 2>/dev/null)/libstd-*.rlib" >/dev/null; then
      echo "$rustc"
      return
    fi
  done
  echo "Rust's standard library for $1 is missing: run .ci/setup release" >&2
  return 1
}

# build_directory TARGET_DIRECTORY ARCHITECTURE: where `cargo_for` puts the directories of its profiles.
build_directory() {
  if [ "$2" = "$host_architecture" ]; then echo "$1"; else echo "$1/cross/$2-unknown-linux-gnu"; fi
}

# cargo_for TARGET_DIRECTORY ARCHITECTURE SUBCOMMAND ARGUMENT...: runs cargo for that architecture. Tests run in the emulator.
cargo_for() {
  local prefix=CARGO_TARGET_${2^^}_UNKNOWN_LINUX_GNU rustc
  if [ "$2" = "$host_architecture" ]; then
    cargo "$3" --target-dir "$1" "${@:4}"
  else
    rustc=$(compiler_for "$2") || return
    env RUSTC="$rustc" "${prefix}_LINKER=$2-linux-gnu-gcc" "${prefix}_RUNNER=$(emulator "$2")" \
      cargo "$3" --target-dir "$1/cross" --target "$2-unknown-linux-gnu" "${@:4}"
  fi
}
