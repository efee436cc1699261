name: Toolchains
description: Installs what builds and runs RocketMQ's clients. Debian's packages are older releases.

runs:
  using: composite
  steps:
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-node@v6
      with:
        node-version: "26"
    - shell: bash
      env:
        MAVEN: 3.10.3
      run: |
        folder=https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/$MAVEN
        curl --fail --silent --show-error "$folder/apache-maven-$MAVEN-bin.tar.gz" | tar -xz -C /opt
        echo "/opt/apache-maven-$MAVEN/bin" >>"$GITHUB_PATH"
