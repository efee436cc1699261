<?xml version="1.0" encoding="UTF-8"?>
<!-- Fetches one published artifact with everything it needs: mvn -Dgroup=… -Dartifact=…
     -Drelease=… dependency:copy-dependencies. The sources beside it are compiled by javac, against
     each set. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>ledgermq.tests</groupId>
  <artifactId>interop</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
    <dependency>
      <groupId>${group}</groupId>
      <artifactId>${artifact}</artifactId>
      <version>${release}</version>
    </dependency>
  </dependencies>
</project>
