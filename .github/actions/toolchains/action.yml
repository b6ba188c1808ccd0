name: toolchains
description: Installs the tool chains that CONTRIBUTING.md lists, except Rust, which the job's container has.
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v5
      with:
        python-version-file: .python-version
    - uses: actions/setup-java@v4
      with:
        distribution: temurin
        java-version: 25
    - name: Install Maven
      shell: bash
      run: |
        curl -fsS "https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/$VERSION/apache-maven-$VERSION-bin.tar.gz" | tar -xz -C /opt
        echo "/opt/apache-maven-$VERSION/bin" >>"$GITHUB_PATH"
      env:
        VERSION: 3.10.3
    - uses: actions/setup-go@v5
      with:
        go-version-file: tests/interop/go/go.mod
        cache: false
    - uses: actions/setup-node@v4
      with:
        node-version: 26
