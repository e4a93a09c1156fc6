<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>dev.leasehold</groupId>
    <artifactId>leasehold-binaries</artifactId>
    <version>0.13.0</version>
  </parent>

  <artifactId>leasehold-binary-linux-aarch64</artifactId>
  <name>Leasehold binary for linux-aarch64</name>

  <properties>
    <platform>linux-aarch64</platform>
    <module>linux.aarch64</module>
  </properties>
</project>
