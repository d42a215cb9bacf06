from django.db import models


class Account(models.Model):
    name = models.CharField(max_length=20, default="")
    balance = models.IntegerField(default=0)

    class Meta:
        db_table = "accounts"
