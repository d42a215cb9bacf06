from django.db import models


class Account(models.Model):
    name = models.CharField(max_length=20, default="")
    balance = models.IntegerField()
    credit = models.IntegerField(null=True, editable=False)
    modified = models.DateTimeField(auto_now=True, null=True)
    partners = models.ManyToManyField("self", blank=True)

    class Meta:
        db_table = "accounts"
