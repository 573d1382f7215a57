# An image. README.md says how to use this file.
FROM scratch
COPY mailer /mailer
USER 65532:65532
ENV TMPDIR=/var/lib/mailer
ENTRYPOINT ["/mailer", "-dir", "/var/lib/mailer/data", "-listen", ":8080"]
