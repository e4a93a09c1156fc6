<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>dev.leasehold</groupId>
    <artifactId>leasehold-parent</artifactId>
    <version>0.13.0</version>
  </parent>

  <artifactId>leasehold-shedlock</artifactId>
  <name>Leasehold for ShedLock</name>
  <description>A ShedLock LockProvider for every store of Leasehold</description>

  <properties>
    <!-- The oldest supported version, since Gradle would upgrade an application to a newer one. -->
    <required.shedlock>7.0.0</required.shedlock>
  </properties>

  <dependencies>
    <dependency>
      <groupId>dev.leasehold</groupId>
      <artifactId>leasehold</artifactId>
      <version>${project.version}</version>
    </dependency>
    <dependency>
      <groupId>net.javacrumbs.shedlock</groupId>
      <artifactId>shedlock-core</artifactId>
      <version>${required.shedlock}</version>
    </dependency>
  </dependencies>

  <profiles>
    <!-- This build uses the newest versions. A build that depends on the jar never activates it. -->
    <profile>
      <id>newest</id>
      <activation>
        <file>
          <exists>${basedir}/src/main/java</exists>
        </file>
      </activation>
      <properties>
        <required.shedlock>${shedlock.version}</required.shedlock>
      </properties>
    </profile>
  </profiles>
</project>
