<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>dev.leasehold</groupId>
    <artifactId>leasehold-binaries</artifactId>
    <version>0.13.0</version>
  </parent>

  <artifactId>leasehold-binary-windows-x86_64</artifactId>
  <name>Leasehold binary for windows-x86_64</name>

  <properties>
    <platform>windows-x86_64</platform>
    <module>windows.x86_64</module>
  </properties>
</project>
