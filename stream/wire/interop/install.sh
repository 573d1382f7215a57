#!/usr/bin/env bash
# install.sh DIR installs the clients that are not Go modules, for `go test -clients DIR`.
# It needs Debian, npm, Maven and Java 25. It needs root if one of the Debian packages is missing.
set -euo pipefail
[ $# -eq 1 ] || { echo "usage: $0 DIR" >&2; exit 2; }
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
mkdir -p "$1"
cd "$1"

# python3-confluent-kafka is librdkafka's binding, and psycopg2 is for PostgreSQL. The last four are kafka-python's codecs and checksum.
packages=(curl kcat python3-confluent-kafka python3-psycopg2 python3-kafka python3-snappy python3-lz4 python3-zstandard python3-crc32c)
"$here/../../../.ci/apt-install" "${packages[@]}"

npm install --prefix . --no-package-lock --no-audit --no-fund --ignore-scripts kafkajs@2.2.4

rm -f kafka-jars/*.jar
mvn -B -q -f "$here/testdata/pom.xml" org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies \
  "-DoutputDirectory=$PWD/kafka-jars"
