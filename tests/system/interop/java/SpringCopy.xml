<?xml version="1.0" encoding="UTF-8"?>
<!-- Names the jars of SpringCopy.java. tests/system/interop/java_programs.py has Maven fetch them. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>nebula</groupId>
  <artifactId>SpringCopy</artifactId>
  <version>1</version>
  <dependencies>
    <dependency><groupId>org.springframework.boot</groupId><artifactId>spring-boot-starter-kafka</artifactId><version>4.2.1</version></dependency>
  </dependencies>
</project>
