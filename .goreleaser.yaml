# .ci/release runs GoReleaser with this file. See "Publishing a version" in CONTRIBUTING.md.
version: 2
project_name: runnel

before:
  hooks:
    - .ci/notices THIRD_PARTY_NOTICES

builds:
  - main: ./cmd/runnel
    targets:
      - linux_amd64
      - linux_arm64
      - darwin_amd64
      - darwin_arm64
      - windows_amd64
    env:
      - CGO_ENABLED=0
      # The settings of the machine that builds must not reach the binaries.
      - GOFLAGS=-mod=readonly
      - GOWORK=off
    # With -buildvcs, the go command records the commit's tag as the module's version, and runnel --version prints it.
    flags: [-trimpath, -buildvcs=true]
    ldflags: [-s -w]
    mod_timestamp: "{{ .CommitTimestamp }}"

archives:
  - formats: [tar.gz]
    format_overrides:
      - goos: windows
        formats: [zip]
    # With fixed owners and times, the same commit and the same Go give the same checksums.
    builds_info: &file
      owner: root
      group: root
      mtime: "{{ .CommitDate }}"
    files:
      - src: LICENSE
        info: &text
          <<: *file
          mode: 0o644
      - src: THIRD_PARTY_NOTICES
        info: *text

checksum:
  name_template: checksums.txt
  algorithm: sha256

dockers:
  - goarch: amd64
    image_templates: ["runnel:{{ .Version }}-amd64"]
    use: buildx
    extra_files: [LICENSE, THIRD_PARTY_NOTICES]
    build_flag_templates:
      - --platform=linux/amd64
      - --label=org.opencontainers.image.version={{ .Version }}
      - --label=org.opencontainers.image.revision={{ .FullCommit }}
  - goarch: arm64
    image_templates: ["runnel:{{ .Version }}-arm64"]
    use: buildx
    extra_files: [LICENSE, THIRD_PARTY_NOTICES]
    build_flag_templates:
      - --platform=linux/arm64
      - --label=org.opencontainers.image.version={{ .Version }}
      - --label=org.opencontainers.image.revision={{ .FullCommit }}

changelog:
  disable: true

release:
  disable: true
