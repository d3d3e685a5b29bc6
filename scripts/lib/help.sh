# shellcheck shell=sh
# If an argument of the script asks for help, prints the comment at its top and exits. Source this before any `cd`.
for argument; do
  case $argument in
    -h | --help)
      sed -n -e 1d -e '/^# shellcheck/d' -e '/^#/!q' -e 's/^# \{0,1\}//p' "$0"
      exit 0
      ;;
  esac
done
