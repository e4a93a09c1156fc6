<?xml version="1.0" encoding="UTF-8"?>
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>

  <parent>
    <groupId>dev.leasehold</groupId>
    <artifactId>leasehold-spring-tests</artifactId>
    <version>0.3.0</version>
  </parent>

  <artifactId>leasehold-spring-tests-boot-4</artifactId>
</project>
