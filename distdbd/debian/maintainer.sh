#!/usr/bin/env bash
# Prints the package's maintainer: DEBFULLNAME and DEBEMAIL, or else git's user.name and user.email.
set -euo pipefail

name=${DEBFULLNAME:-}
email=${DEBEMAIL:-}
# As in Debian's own tools, DEBEMAIL may be "Name <address>".
both='^(.*[^ ])? *<(.*)>$'
if [[ $email =~ $both ]]; then
    name=${name:-${BASH_REMATCH[1]}}
    email=${BASH_REMATCH[2]}
fi
name=${name:-$(git config user.name 2>/dev/null || true)}
email=${email:-$(git config user.email 2>/dev/null || true)}
if [[ -z $name || $email != ?*@?* || $name$email == *[$'\n<>']* ]]; then
    echo "\"$name <$email>\" is not a maintainer's name and email address:" \
        "set DEBFULLNAME and DEBEMAIL, or git's user.name and user.email" >&2
    exit 78
fi
echo "$name <$email>"
