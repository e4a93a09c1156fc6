<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>dev.leasehold</groupId>
    <artifactId>leasehold-parent</artifactId>
    <version>0.13.0</version>
  </parent>

  <artifactId>leasehold-binaries</artifactId>
  <packaging>pom</packaging>
  <name>Leasehold binaries</name>
  <description>The parent of the jars that contain the leasehold binary, one per platform</description>

  <modules>
    <module>linux-x86_64</module>
    <module>linux-aarch64</module>
    <module>macos-x86_64</module>
    <module>macos-aarch64</module>
    <module>windows-x86_64</module>
  </modules>

  <properties>
    <!-- A directory with PLATFORM/leasehold[.exe]. The jar of a platform that it lacks has no binary. -->
    <leasehold.binaries>${project.basedir}/../target</leasehold.binaries>
  </properties>

  <build>
    <resources>
      <resource>
        <directory>${leasehold.binaries}</directory>
        <targetPath>META-INF/leasehold</targetPath>
        <includes>
          <include>${platform}/leasehold</include>
          <include>${platform}/leasehold.exe</include>
          <include>LICENSE*</include>
        </includes>
      </resource>
    </resources>
    <pluginManagement>
      <plugins>
        <plugin>
          <artifactId>maven-jar-plugin</artifactId>
          <configuration>
            <archive>
              <manifestEntries>
                <Automatic-Module-Name>dev.leasehold.binary.${module}</Automatic-Module-Name>
              </manifestEntries>
            </archive>
          </configuration>
        </plugin>
      </plugins>
    </pluginManagement>
  </build>
</project>
